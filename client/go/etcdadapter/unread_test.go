// These tests leave watches unread until the member ends them to free memory.

package etcdadapter

import (
	"context"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"corestone.example/corestone"
	tc "corestone.example/corestone/internal/testcluster"
	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var traefik = flag.String("traefik", "", "a Traefik program, through which etcd's client reaches the member")

func startWithLittleMemory(t *testing.T) *tc.Cluster {
	t.Parallel()
	return tc.Start(t, tc.Options{Flags: []string{"--response-memory-bytes=1048576"}})
}

// overfill writes more events than the windows of a client and a proxy hold. It returns their
// revisions once the member has ended a stream.
func overfill(t *testing.T, cluster *tc.Cluster, put func(value string) int64) (revisions []int64) {
	for range 80 {
		revisions = append(revisions, put(strings.Repeat("v", 100_000)))
	}
	tc.Until(t, func() bool { return strings.Contains(cluster.Members[0].Log(), "ended streams whose clients") })
	return revisions
}

// startTraefik returns the address of a proxy for the member, with the manual's configuration.
// Traefik 3.7.1 passes a reset on only when its time limit for reading the request ends, after 60 s.
func startTraefik(t *testing.T, member string) string {
	host, _, _ := net.SplitHostPort(member)
	address, routes := host+":18000", filepath.Join(t.TempDir(), "routes.yml")
	tc.Check(t, os.WriteFile(routes, fmt.Appendf(nil, `http:
  routers: {store: {rule: 'PathPrefix("/")', service: store}}
  services: {store: {loadBalancer: {servers: [{url: "h2c://%s"}]}}}
`, member), 0o600))
	proxy := exec.Command(*traefik, "--providers.file.filename="+routes, "--entrypoints.store.address="+address,
		"--global.checknewversion=false", "--global.sendanonymoususage=false")
	proxy.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	tc.Check(t, proxy.Start())
	t.Cleanup(func() {
		proxy.Process.Kill()
		proxy.Wait()
	})
	return address
}

// A pausedStream takes no further message until its client is resumed. etcd's client would read all the time.
type pausedStream struct {
	grpc.ClientStream
	hasBegun bool
	resumed  <-chan struct{}
	resets   *atomic.Int32
}

func (s *pausedStream) RecvMsg(message any) error {
	if s.hasBegun {
		select {
		case <-s.resumed:
		case <-s.Context().Done():
		}
	}
	s.hasBegun = true
	err := s.ClientStream.RecvMsg(message)
	if status.Code(err) == codes.Internal {
		s.resets.Add(1)
	}
	return err
}

func TestEtcdClientResumesUnreadWatch(t *testing.T) {
	cluster, ctx := startWithLittleMemory(t), tc.Context(t)
	endpoint := cluster.GRPCEndpoints()[0]
	if *traefik != "" {
		endpoint = startTraefik(t, endpoint)
	}
	var resets atomic.Int32
	resumed := make(chan struct{})
	pause := func(ctx context.Context, d *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		stream, err := open(ctx, d, conn, method, options...)
		return &pausedStream{ClientStream: stream, resumed: resumed, resets: &resets}, err
	}
	// A fixed window does not grow with the bandwidth.
	options := []grpc.DialOption{grpc.WithChainStreamInterceptor(pause), grpc.WithInitialWindowSize(1 << 16)}
	c := tc.Must(v3.New(v3.Config{Endpoints: []string{endpoint}, DialOptions: options, Logger: zap.NewNop()}))(t)
	defer c.Close()
	tc.Eventually(t, func() error { return tc.ErrorOf(c.Get(ctx, "k")) })
	watch := c.Watch(ctx, "k", v3.WithCreatedNotify())
	tc.Same(t, (<-watch).Created, true)

	want := overfill(t, cluster, func(value string) int64 { return tc.Must(c.Put(ctx, "k", value))(t).Header.Revision })
	close(resumed)
	var got []int64
	for len(got) < len(want) {
		response, isOpen := <-watch
		tc.Check(t, response.Err())
		tc.Same(t, isOpen, true)
		for _, event := range response.Events {
			got = append(got, event.Kv.ModRevision)
		}
	}
	tc.Same(t, got, want)
	tc.Same(t, resets.Load(), 1)
}

func TestOwnClientResumesUnreadWatch(t *testing.T) {
	cluster, ctx := startWithLittleMemory(t), tc.Context(t)
	c := tc.Must(corestone.Connect(ctx, corestone.Config{Endpoints: cluster.Endpoints()}))(t)
	defer c.Close()
	watch := tc.Must(c.Watch(ctx, corestone.WatchRequest{Key: "k"}))(t)

	want := overfill(t, cluster, func(value string) int64 {
		return tc.Must(c.Put(ctx, corestone.PutRequest{Key: "k", Value: []byte(value)}))(t).Revision
	})
	var got []int64
	for len(got) < len(want) {
		for _, event := range tc.Must(watch.Next())(t).Events {
			got = append(got, event.KV.ModRevision)
		}
	}
	tc.Same(t, got, want)
}
