package corestone

import (
	"crypto/tls"
	"io"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	tc "corestone.example/corestone/internal/testcluster"
)

// endTLS starts a proxy that ends TLS, and returns its endpoint. A socket's file name stands for a host name.
func endTLS(t *testing.T, host, target string) string {
	server, directory := httptest.NewTLSServer(nil), tc.Must(os.MkdirTemp("", ""))(t)
	server.Close()
	path := filepath.Join(directory, host)
	listener := tc.Must(tls.Listen("unix", path, &tls.Config{Certificates: server.TLS.Certificates}))(t)
	t.Cleanup(func() { listener.Close(); os.Remove(directory) })
	pipe := func(to, from net.Conn) { io.Copy(to, from); to.Close() }
	go func() {
		for near, err := listener.Accept(); err == nil; near, err = listener.Accept() {
			if far, err := net.Dial("tcp", target); err == nil {
				go pipe(near, far)
				go pipe(far, near)
			}
		}
	}()
	return "unixs://" + path
}

func TestAHostNameBehindAProxyThatEndsTLSDoesNotReachTheDefaultKeyspace(t *testing.T) {
	cluster := tc.Start(t, tc.Options{})
	cluster.Ensure("keyspace create orders")
	const orders = "orders.keyspace.test"
	for _, c := range []struct {
		dialed, serverName, keyspace string
		isRefused                    bool
	}{
		{orders, "", "", true},
		{orders, "db.test", "", true},
		{"db.test", orders, "", true},
		{orders, "", "orders", false},
		{"db.test", "", "", false},
		{"etcd.keyspace.svc", "", "", false},
	} {
		client, err := Connect(tc.Context(t), Config{
			Endpoints: []string{endTLS(t, c.dialed, cluster.GRPCEndpoints()[0])}, Keyspace: c.keyspace,
			TLS: &tls.Config{ServerName: c.serverName, InsecureSkipVerify: true},
		})
		if err == nil {
			_, err = client.Put(tc.Context(t), PutRequest{Key: "k"})
			client.Close()
		}
		if err != nil && !strings.Contains(err.Error(), "the host name of a keyspace") {
			t.Fatal(err)
		}
		tc.Same(t, []any{c, err != nil}, []any{c, c.isRefused})
	}
}

func TestEndpointsMustAgreeOnTheKeyspace(t *testing.T) {
	_, c, m := oneFake(t)
	named := open(t, Config{Endpoints: []string{m.address()}, Keyspace: "default"})
	for list, isRefused := range map[string]bool{
		"a.keyspace.test,b.keyspace.test":           true,
		"db.test,a.keyspace.test":                   true,
		"a.keyspace.m1.test,A.Keyspace.m2.test":     false,
		"m1.keyspace.ns.svc,m2.keyspace.svc,m3.svc": false,
	} {
		// Sockets of these names keep the client from asking DNS.
		var endpoints []string
		for host := range strings.SplitSeq(list, ",") {
			endpoints = append(endpoints, "unix://"+filepath.Join(t.TempDir(), host))
		}
		tc.Same(t, []any{list, c.SetEndpoints(endpoints...) != nil}, []any{list, isRefused})
		tc.Check(t, named.SetEndpoints(endpoints...))
	}
}
