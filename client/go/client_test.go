package corestone

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
)

// TestMain also checks that closed clients leave no goroutine behind.
func TestMain(m *testing.M) {
	code := m.Run()
	for began, buffer := time.Now(), make([]byte, 1<<20); code == 0; time.Sleep(50 * time.Millisecond) {
		stacks := buffer[:runtime.Stack(buffer, true)]
		if !bytes.Contains(stacks, []byte("/corestone.(*")) {
			break
		} else if time.Since(began) > time.Minute {
			fmt.Printf("goroutines are left:\n%s", stacks)
			code = 1
		}
	}
	os.Exit(code)
}

func configOf(cluster *tc.Cluster) Config {
	config := Config{Endpoints: cluster.Endpoints(), Keyspace: cluster.Keyspace, TLS: cluster.TLS}
	if cluster.TLS != nil {
		config.Username, config.Password = "root", tc.Password
	}
	return config
}

func open(t *testing.T, config Config) *Client {
	t.Helper()
	c := tc.Must(Connect(tc.Context(t), config))(t)
	t.Cleanup(func() { c.Close() })
	return c
}

func start(t *testing.T, options tc.Options) (context.Context, *tc.Cluster, *Client) {
	t.Parallel()
	cluster := tc.Start(t, options)
	return tc.Context(t), cluster, open(t, configOf(cluster))
}

// inBothKinds runs a test in a plain keyspace, and in a sharded one with TLS and authentication.
func inBothKinds(t *testing.T, voters int, test func(context.Context, *testing.T, *tc.Cluster, *Client)) {
	t.Parallel()
	for name, options := range map[string]tc.Options{"plain": {Voters: voters}, "sharded": {Voters: voters, Shards: 3, Secure: true}} {
		t.Run(name, func(t *testing.T) {
			ctx, cluster, c := start(t, options)
			test(ctx, t, cluster, c)
		})
	}
}

// putMany writes the keys PREFIX0000 and so on at the same time.
func putMany(ctx context.Context, t *testing.T, c *Client, count int, r PutRequest) {
	t.Helper()
	tc.Must(all(inShards(0, count, func(i int) (PutResponse, error) {
		return c.Put(ctx, PutRequest{Key: fmt.Sprintf("%s%04d", r.Key, i), Value: r.Value, Lease: r.Lease})
	})))(t)
}

func mentions(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("got the error %v, want one with %q", err, text)
	}
}

func TestConnectExplainsWhatIsWrong(t *testing.T) {
	ctx, cluster, c := start(t, tc.Options{Secure: true})
	for text, change := range map[string]func(*Config){
		"requires TLS":          func(c *Config) { c.TLS = nil },
		"unknown authority":     func(c *Config) { c.TLS = &tls.Config{} },
		"authentication failed": func(c *Config) { c.Password = "wrong" },
		"no keyspace has":       func(c *Config) { c.Keyspace = "missing" },
		"UTF-8":                 func(c *Config) { c.Username = "\xff" },
		"no endpoint":           func(c *Config) { c.Endpoints = nil },
		"peer":                  func(c *Config) { c.Endpoints[0] = "http://" + cluster.Members[0].Address(tc.Peer) },
	} {
		config := configOf(cluster)
		change(&config)
		mentions(t, tc.ErrorOf(Connect(ctx, config)), text)
	}
	w := tc.Must(c.Watch(ctx, WatchRequest{Key: "k"}))(t)
	c.Close()
	tc.Is(t, tc.ErrorOf(w.Next()), ErrClosed)
	tc.Is(t, tc.ErrorOf(c.Get(ctx, "k")), ErrClosed)
}

func TestCredentialsTakeEffectWhenAuthenticationIsEnabled(t *testing.T) {
	ctx, cluster, root := start(t, tc.Options{Secure: true})
	for _, words := range []string{
		"user add app:word", "role add app", "role grant-permission app readwrite k", "user grant-role app app", "auth disable",
	} {
		cluster.Ensure(words)
	}
	config := configOf(cluster)
	config.Username, config.Password = "app", "word"
	writer, watcher := open(t, config), open(t, config)
	tc.Must(root.Get(ctx, "k"))(t)
	cluster.Ensure("auth enable")
	w := tc.Must(watcher.Watch(ctx, WatchRequest{Key: "k"}))(t)
	tc.Must(writer.Put(ctx, PutRequest{Key: "k"}))(t)
	tc.Same(t, tc.Must(w.Next())(t).Events[0].KV.Version, 1)
	awaitHistoryID(t, watcher)
	watcher.home.current().close()
	tc.Must(root.Put(ctx, PutRequest{Key: "k"}))(t)
	tc.Same(t, tc.Must(w.Next())(t).Events[0].KV.Version, 2)
	mentions(t, tc.ErrorOf(writer.Get(ctx, "other")), "permission denied")
	mentions(t, tc.ErrorOf(writer.Watch(ctx, WatchRequest{Key: "other"})), "permission denied")
}

func TestAClientNeverReachesANewKeyspaceOfTheSameName(t *testing.T) {
	ctx, cluster, admin := start(t, tc.Options{})
	options := KeyspaceOptions{Shards: 2, QuotaBytes: 1 << 30, RetainFor: time.Hour}
	tc.Check(t, admin.CreateKeyspace(ctx, "jobs", options))
	tc.Same(t, tc.Must(admin.Keyspaces(ctx))(t)[1].KeyspaceOptions, options)
	c := open(t, Config{Endpoints: cluster.Endpoints(), Keyspace: "jobs"})
	tc.Must(c.Put(ctx, PutRequest{Key: "k"}))(t)
	alone := open(t, Config{Endpoints: cluster.Endpoints(), Keyspace: fmt.Sprint("jobs/", c.ShardOf("k"))})
	tc.Same(t, tc.Must(alone.Get(ctx, "k"))(t).Version, 1)

	w := tc.Must(c.Watch(ctx, WatchRequest{Key: "k"}))(t)
	tc.Check(t, admin.DropKeyspace(ctx, "jobs"))
	tc.Same(t, refusalIn(tc.ErrorOf(w.Next())).Code, codeNotFound)
	tc.Check(t, admin.CreateKeyspace(ctx, "jobs", options))
	c.home.current().close()
	tc.Same(t, refusalIn(tc.ErrorOf(c.Watch(ctx, WatchRequest{Key: "k"}))).Code, codeNotFound)
	tc.Same(t, refusalIn(tc.ErrorOf(c.Put(ctx, PutRequest{Key: "k"}))).Code, codeNotFound)
}
