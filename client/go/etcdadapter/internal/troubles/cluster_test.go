//go:build linux

package troubles

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"corestone.example/corestone/etcdadapter/internal/responses"
	tc "corestone.example/corestone/internal/testcluster"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// application names the clients' user and role, and is the prefix of their keys.
const application = "app"

// A cluster is three members with default timeouts, each on its own host.
type cluster struct {
	t       *testing.T
	members []*member
	user    string // empty without authentication
}

func clientConfig(user string, endpoints ...string) clientv3.Config {
	return clientv3.Config{Endpoints: endpoints, Username: user, Password: tc.Password, DialTimeout: callTimeout, Logger: zap.NewNop()}
}

func startCluster(t *testing.T, hasAuthentication bool) *cluster {
	// A real disk would add troubles of its own.
	directory := tc.Must(os.MkdirTemp("/dev/shm", "corestone-troubles-"))(t)
	t.Cleanup(func() { os.RemoveAll(directory) })
	c := &cluster{t: t}
	var peers []string
	for _, name := range []string{"m0", "m1", "m2"} {
		m := &member{host: newHost(t), name: name, path: filepath.Join(directory, name)}
		t.Cleanup(m.close)
		c.members, peers = append(c.members, m), append(peers, name+"="+m.peerURL())
	}
	for _, m := range c.members {
		m.flags = []string{"--initial-cluster=" + strings.Join(peers, ",")}
		m.start()
	}
	operator, ctx := c.leader().connectOperator(), tc.Context(t)
	defer operator.Close()
	c.addUser(operator, "root")
	c.addUser(operator, application)
	if hasAuthentication {
		tc.Must(operator.AuthEnable(ctx))(t)
		c.user = application
	}
	return c
}

// addUser adds a user and a role of one name, which may use the keys with that prefix.
func (c *cluster) addUser(operator *clientv3.Client, name string) {
	t, ctx := c.t, tc.Context(c.t)
	tc.Must(operator.RoleAdd(ctx, name))(t)
	c.permit(operator, name, name)
	tc.Must(operator.UserAdd(ctx, name, tc.Password))(t)
	tc.Must(operator.UserGrantRole(ctx, name, name))(t)
}

func (c *cluster) permit(operator *clientv3.Client, role, prefix string) {
	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	tc.Must(operator.RoleGrantPermission(tc.Context(c.t), role, prefix, clientv3.GetPrefixRangeEnd(prefix), readWrite))(c.t)
}

func (c *cluster) endpoints() (urls []string) {
	for _, m := range c.members {
		urls = append(urls, m.clientURL())
	}
	return urls
}

// observe returns a function that reports which members have stopped or been behind since this call.
func (c *cluster) observe() func() responses.Evidence {
	processes, timesBehind := map[*member]*exec.Cmd{}, map[*member]int{}
	for _, m := range c.members {
		processes[m], timesBehind[m] = m.process, m.timesBehind()
	}
	return func() (evidence responses.Evidence) {
		for _, m := range c.members {
			if m.process != processes[m] {
				evidence.Stopped = append(evidence.Stopped, m.id)
			}
			if m.timesBehind() > timesBehind[m] {
				evidence.Behind = append(evidence.Behind, m.id)
			}
		}
		return evidence
	}
}

// leader waits until all members name the same leader. It also learns their IDs.
func (c *cluster) leader() (leader *member) {
	ctx := tc.Context(c.t)
	tc.Eventually(c.t, func() error {
		byID, named := map[uint64]*member{}, []uint64{}
		for _, m := range c.members {
			operator := m.connectOperator()
			defer operator.Close()
			response, err := operator.Status(ctx, m.clientURL())
			if err != nil {
				return err
			}
			m.id = response.Header.MemberId
			byID[m.id], named = m, append(named, response.Leader)
		}
		if leader = byID[named[0]]; leader == nil || slices.Min(named) != slices.Max(named) {
			return fmt.Errorf("the members name the leaders %x", named)
		}
		return nil
	})
	return leader
}
