//go:build linux

// Package testcluster runs real members for tests, from the program in CORESTONE_TEST_BINARY.
//
// Each cluster has its own block of loopback addresses, so its ports can be fixed. Peers and
// clients reach a member through relays, and the operator reaches it directly.
package testcluster

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

const (
	operatorPort = 17001 + iota
	grpcPort
	clientPort
	peerPort
	relayPort // plus the Caller
)

// Password is that of the user root.
const Password = "secret"

// Options describe a cluster.
type Options struct {
	Voters int  // 1 by default
	Secure bool // clients need TLS, and the password of root
	Shards int  // if it is not 0, the keyspace "wide" has this many

	DefaultBcryptCost bool     // otherwise passwords are hashed at the lowest cost
	Flags             []string // further ones for each member
}

// A Cluster ends with its test.
type Cluster struct {
	Network
	Members  []*Member
	TLS      *tls.Config
	Keyspace string

	t         *testing.T
	options   Options
	block     string
	directory string
}

// A Member is one process.
type Member struct {
	cluster    *Cluster
	name, host string
	state      string
	process    *exec.Cmd
}

// Start returns once every voter serves.
func Start(t *testing.T, options Options) *Cluster {
	t.Helper()
	if program() == "" {
		t.Fatal("set CORESTONE_TEST_BINARY to the absolute path of a corestone server")
	}
	// No other cluster gets this port, and so these addresses, while the listener is open.
	claim, err := net.Listen("tcp", "127.0.0.1:0")
	Check(t, err)
	t.Cleanup(func() { claim.Close() })
	port := claim.Addr().(*net.TCPAddr).Port
	options.Voters = max(options.Voters, 1)
	c := &Cluster{t: t, options: options, block: fmt.Sprintf("127.%d.%d.", port>>8, port&255), directory: t.TempDir()}
	c.changed.L, c.sockets = &c.mu, map[net.Conn]link{}
	t.Cleanup(c.stop)
	if options.Secure {
		c.TLS = writeCertificate(t, c.directory, c.block)
	}
	for range options.Voters {
		c.NewMember()
	}
	for _, m := range c.Members {
		m.Start()
	}
	c.AwaitVoters()
	if options.Secure {
		c.Ensure("user add root:"+Password, "already exists")
		c.Ensure("auth enable")
	}
	if options.Shards > 0 {
		c.Ensure(fmt.Sprint("keyspace create wide --shards=", options.Shards), "already exists")
		c.Keyspace = "wide"
		c.AwaitVoters()
	}
	return c
}

func program() string { return os.Getenv("CORESTONE_TEST_BINARY") }

func (c *Cluster) stop() {
	for _, m := range c.Members {
		if m.Kill(); c.t.Failed() {
			log := m.Log()
			c.t.Logf("the end of the log of %s:\n%s", m.name, log[max(0, len(log)-2000):])
		}
	}
	c.Impair(Impairment{})
	c.Strand(Flow{})
}

// NewMember returns a member that is neither running nor known to the others.
func (c *Cluster) NewMember() *Member {
	m := &Member{cluster: c, name: fmt.Sprint("m", len(c.Members)), host: fmt.Sprint(c.block, len(c.Members)+1), state: "new"}
	c.Members = append(c.Members, m)
	for caller, port := range map[Caller]int{Peer: peerPort, Client: clientPort, Stranded: clientPort, Etcd: grpcPort} {
		listener, err := net.Listen("tcp", m.Address(caller))
		Check(c.t, err)
		c.t.Cleanup(func() { listener.Close() })
		go c.serve(listener, link{caller: caller, member: m}, m.at(port))
	}
	return m
}

// Endpoints returns the addresses of all members for a client.
func (c *Cluster) Endpoints() (endpoints []string) {
	for _, m := range c.Members {
		endpoints = append(endpoints, m.Address(Client))
	}
	return endpoints
}

// GRPCEndpoints returns the addresses at which etcd's client reaches all members, without a relay or TLS.
func (c *Cluster) GRPCEndpoints() (endpoints []string) {
	for _, m := range c.Members {
		endpoints = append(endpoints, m.at(grpcPort))
	}
	return endpoints
}

// Groups returns the names of the Raft groups that the clients use.
func (c *Cluster) Groups() (groups []string) {
	if c.Keyspace == "" {
		return []string{"default"}
	}
	for shard := range c.options.Shards {
		groups = append(groups, fmt.Sprint("wide/", shard))
	}
	return groups
}

// AwaitVoters waits until each voter serves each group.
func (c *Cluster) AwaitVoters() {
	for _, m := range c.Members[:c.options.Voters] {
		for _, group := range c.Groups() {
			m.Ensure("get y z --keyspace=" + group)
		}
	}
}

// Leader returns the member that leads a group.
func (c *Cluster) Leader(group string) (leader *Member) {
	Eventually(c.t, func() error {
		for _, leader = range c.Members[:c.options.Voters] {
			if own, id := leader.status(group); own == id {
				return nil
			}
		}
		return errors.New("there is no leader")
	})
	return leader
}

// Ensure calls Ensure on the first member.
func (c *Cluster) Ensure(words string, done ...string) { c.Members[0].Ensure(words, done...) }

// Address returns where a caller reaches the member.
func (m *Member) Address(caller Caller) string { return m.at(relayPort + int(caller)) }

func (m *Member) String() string     { return m.name }
func (m *Member) at(port int) string { return fmt.Sprint(m.host, ":", port) }
func (m *Member) path() string       { return filepath.Join(m.cluster.directory, m.name) }

func (m *Member) identity() []string {
	var peers []string
	for _, other := range m.cluster.Members {
		peers = append(peers, other.name+"=http://"+other.Address(Peer))
	}
	return []string{
		"--name=" + m.name, "--data-dir=" + m.path(), "--initial-cluster=" + strings.Join(peers, ","),
		"--initial-advertise-peer-urls=http://" + m.Address(Peer),
	}
}

// Start starts the process, and does not wait for it.
func (m *Member) Start() {
	c, scheme, flags := m.cluster, "http://", m.identity()
	if c.TLS != nil {
		scheme = "https://"
		flags = append(flags, "--cert-file="+c.directory+"/member.pem", "--key-file="+c.directory+"/member.key")
	}
	// A client with TLS ignores the advertised URL, so it finds no way around the relays.
	flags = append(flags, "--initial-cluster-state="+m.state, "--listen-peer-urls=http://"+m.at(peerPort),
		"--listen-client-urls=http://"+m.at(grpcPort), "--advertise-client-urls=http://"+m.at(grpcPort),
		"--listen-binary-urls="+scheme+m.at(clientPort)+",http://"+m.at(operatorPort),
		"--advertise-binary-urls=http://"+m.Address(Client),
		fmt.Sprint("--cores=", min(max(c.options.Shards, 1), 2)), "--pin=false",
		"--max-learners=2", "--strict-reconfig-check=false")
	if !c.options.DefaultBcryptCost {
		flags = append(flags, "--bcrypt-cost=4")
	}
	log, err := os.OpenFile(m.path()+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	Check(c.t, err)
	defer log.Close()
	process := exec.Command(program(), append(flags, c.options.Flags...)...)
	process.Stderr, process.SysProcAttr = log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	Check(c.t, process.Start())
	m.process = process
}

// Log returns what the member has logged so far.
func (m *Member) Log() string {
	log, _ := os.ReadFile(m.path() + ".log")
	return string(log)
}

// Signal sends a signal to the process.
func (m *Member) Signal(signal syscall.Signal) { Check(m.cluster.t, m.process.Process.Signal(signal)) }

// Kill ends the process, if there is one.
func (m *Member) Kill() {
	if m.process != nil {
		m.process.Process.Kill()
		m.Wait()
	}
}

// Wait waits until the process, if there is one, has exited.
func (m *Member) Wait() {
	if m.process != nil {
		m.process.Wait()
		m.process = nil
	}
}

// Restore replaces the member's data with a backup, and starts it again. The revision stays exact, so that the
// client alone must notice the restore.
func (m *Member) Restore(backup string) {
	m.Kill()
	Check(m.cluster.t, os.RemoveAll(m.path()))
	_, err := run(append([]string{"snapshot", "restore", backup, "--bump-revision=0"}, m.identity()...))
	Check(m.cluster.t, err)
	m.Start()
}

// JoinAsLearner starts the member with an empty directory.
func (m *Member) JoinAsLearner() {
	// The new member asks any of the others for the list, so each must have it.
	for _, other := range m.cluster.Members[:m.cluster.options.Voters] {
		if other != m {
			other.Ensure("member add "+m.name+" --learner --peer-urls=http://"+m.Address(Peer), "already exist")
		}
	}
	Check(m.cluster.t, os.RemoveAll(m.path()))
	m.state = "existing"
	m.Start()
}

// ID returns the member's ID, as another voter lists it.
func (m *Member) ID() uint64 {
	c := m.cluster
	var list struct {
		Members []struct {
			ID       uint64
			PeerURLs []string
		}
	}
	Check(c.t, json.Unmarshal(m.OtherVoter().Ensure("member list -w json"), &list))
	for _, listed := range list.Members {
		if slices.Contains(listed.PeerURLs, "http://"+m.Address(Peer)) {
			return listed.ID
		}
	}
	c.t.Fatal(m, "is not a member")
	return 0
}

// OtherVoter returns another voter, if there is one.
func (m *Member) OtherVoter() *Member {
	c := m.cluster
	return c.Members[(slices.Index(c.Members, m)+1)%c.options.Voters]
}

// HasLeader reports whether the member knows a leader of the default keyspace.
func (m *Member) HasLeader() bool {
	_, leader := m.status("default")
	return leader != 0
}

func (m *Member) status(group string) (own, leader uint64) {
	var list [1]struct {
		Status struct {
			Header struct {
				MemberID uint64 `json:"member_id"`
			}
			Leader uint64
		}
	}
	Check(m.cluster.t, json.Unmarshal(m.Ensure("endpoint status -w json --keyspace="+group), &list))
	return list[0].Status.Header.MemberID, list[0].Status.Leader
}

// Ctl runs `corestone ctl` at this member, and returns its output.
func (m *Member) Ctl(words string) ([]byte, error) {
	arguments := []string{"ctl", "--endpoints=http://" + m.at(operatorPort)}
	if m.cluster.options.Secure {
		arguments = append(arguments, "--user=root:"+Password)
	}
	return run(append(arguments, strings.Fields(words)...))
}

// Ensure repeats Ctl until it succeeds, or fails with a text that says that it is done.
func (m *Member) Ensure(words string, done ...string) (output []byte) {
	Eventually(m.cluster.t, func() (err error) {
		output, err = m.Ctl(words)
		if err != nil && slices.ContainsFunc(done, func(text string) bool { return strings.Contains(err.Error(), text) }) {
			return nil
		}
		return err
	})
	return output
}

func run(arguments []string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	output, err := exec.CommandContext(ctx, program(), arguments...).Output()
	if exit := new(exec.ExitError); errors.As(err, &exit) {
		err = fmt.Errorf("%v: %s", arguments, exit.Stderr)
	}
	return output, err
}
