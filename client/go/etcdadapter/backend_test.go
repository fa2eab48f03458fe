package etcdadapter

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// besideEtcdsClient shows that a test expects what etcd's own client does.
func besideEtcdsClient(t *testing.T, test func(*testing.T, func(v3.Config) (*v3.Client, error))) {
	t.Parallel()
	t.Run("etcd", func(t *testing.T) { test(t, v3.New) })
	t.Run("adapter", func(t *testing.T) { test(t, New) })
}

func TestAClientMayStartBeforeItsCluster(t *testing.T) {
	besideEtcdsClient(t, func(t *testing.T, newClient func(v3.Config) (*v3.Client, error)) {
		cluster := tc.Start(t, tc.Options{})
		config := configOf(cluster)
		config.DialTimeout = time.Millisecond
		cluster.Members[0].Kill()
		c := tc.Must(newClient(config))(t)
		defer c.Close()
		cluster.Members[0].Start()
		cluster.AwaitVoters()
		tc.Must(c.Get(tc.Context(t), "k"))(t)
	})
}

// A program that is shutting down still has to delete its keys and revoke its leases.
func TestAClientOutlastsTheContextOfItsConfiguration(t *testing.T) {
	besideEtcdsClient(t, func(t *testing.T, newClient func(v3.Config) (*v3.Client, error)) {
		ctx, config := tc.Context(t), configOf(tc.Start(t, tc.Options{}))
		running, stop := context.WithCancel(ctx)
		config.Context = running
		c := tc.Must(newClient(config))(t)
		defer c.Close()
		watch := c.Watch(ctx, "k")
		stop()
		tc.Must(c.Put(ctx, "k", ""))(t)
		tc.Same(t, len((<-watch).Events), 1)
		c.Close()
		if w, ok := c.Watcher.(*watcher); ok {
			tc.Until(t, func() bool { return tc.ErrorOf(w.b.client.Get(ctx, "k")) != nil })
		}
	})
}

func TestNoLaterEndpointTurnsTLSOff(t *testing.T) {
	besideEtcdsClient(t, func(t *testing.T, newClient func(v3.Config) (*v3.Client, error)) {
		for _, test := range []struct {
			first, later string
			tls          *tls.Config
		}{{"https://", "", nil}, {"https://", "http://", nil}, {"", "http://", &tls.Config{}}} {
			first, later := tc.Must(net.Listen("tcp", "127.0.0.1:0"))(t), tc.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
			ctx, endpoints := tc.Context(t), []string{test.first + first.Addr().String(), test.later + later.Addr().String()}
			c := tc.Must(newClient(v3.Config{Endpoints: endpoints, TLS: test.tls, Logger: zap.NewNop()}))(t)
			context.AfterFunc(ctx, func() { c.Close(); first.Close(); later.Close() })
			go c.Get(ctx, "k")
			socket := tc.Must(later.Accept())(t)
			defer socket.Close()
			const tlsHandshake = "\x16\x03"
			tc.Same(t, string(tc.Must(io.ReadAll(io.LimitReader(socket, 2)))(t)), tlsHandshake)
		}
	})
}

func TestUntidyEndpointsAndHarmlessDialOptionsAreAccepted(t *testing.T) {
	besideEtcdsClient(t, func(t *testing.T, newClient func(v3.Config) (*v3.Client, error)) {
		config := configOf(tc.Start(t, tc.Options{}))
		config.Endpoints = append(config.Endpoints, "", " "+config.Endpoints[0])
		//lint:ignore SA1019 Many programs still use it.
		config.DialOptions = []grpc.DialOption{grpc.WithBlock(), grpc.WithUserAgent("a"), grpc.WithDefaultCallOptions()}
		c := tc.Must(newClient(config))(t)
		defer c.Close()
		tc.Must(c.Get(tc.Context(t), "k"))(t)
	})
}

func TestADialOptionThatWouldBeLostIsRefusedByName(t *testing.T) {
	for name, option := range map[string]grpc.DialOption{
		"WithChainUnaryInterceptor": grpc.WithChainUnaryInterceptor(),
		"WithTransportCredentials":  grpc.WithTransportCredentials(nil),
		"grpc.EmptyDialOption":      grpc.EmptyDialOption{},
	} {
		_, err := New(v3.Config{Endpoints: []string{"unix:///missing"}, DialOptions: []grpc.DialOption{option}})
		tc.Same(t, strings.Contains(fmt.Sprint(err), name), true)
	}
}

func TestNoCallGoesToEndpointsOfDifferentKeyspaces(t *testing.T) {
	// Sockets of these names keep the client from asking DNS.
	mixed := []string{"unix://" + t.TempDir() + "/a.keyspace.test", "unix://" + t.TempDir() + "/b.keyspace.test"}
	ctx, c := tc.Context(t), tc.Must(New(v3.Config{Endpoints: mixed[:1], Logger: zap.NewNop()}))(t)
	defer c.Close()
	c.SetEndpoints(mixed...)
	for _, err := range []error{
		tc.ErrorOf(New(v3.Config{Endpoints: mixed})), tc.ErrorOf(c.UserDelete(ctx, "ann")), tc.ErrorOf(c.Snapshot(ctx)),
	} {
		tc.Same(t, []any{err, strings.Contains(fmt.Sprint(err), "different keyspaces")}, []any{err, true})
	}
}

func TestAWatchOutlastsAChangeOfPasswordThatTheProgramLearnsLate(t *testing.T) {
	t.Parallel()
	cluster := tc.Start(t, tc.Options{Secure: true})
	cluster.Ensure("user add app:old")
	cluster.Ensure("user grant-role app root")
	ctx, config := tc.Context(t), configOf(cluster)
	config.Endpoints, config.TLS, config.Username, config.Password = cluster.GRPCEndpoints(), nil, "app", "old"
	c := tc.Must(New(config))(t)
	defer c.Close()
	watch := c.Watch(ctx, "k")
	tc.Must(c.UserChangePassword(ctx, "app", "new"))(t)
	tc.Is(t, tc.ErrorOf(c.Put(ctx, "k", "")), rpctypes.ErrAuthFailed)
	setPassword(c, "new")
	tc.Eventually(t, func() error { return tc.ErrorOf(c.Put(ctx, "k", "")) })
	tc.Same(t, len((<-watch).Events), 1)
}

// setPassword is a race in etcd's client too, whose field has no lock.
//
//go:norace
func setPassword(c *v3.Client, password string) { c.Password = password }
