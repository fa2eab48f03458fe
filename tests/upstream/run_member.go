// Replaces the embedded etcd of Kubernetes' storage tests with a corestone process.
// kubernetes.sh copies this file into the API server's sources.

package testserver

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// RunEtcd starts a member with the client-visible parts of the test's configuration, and kills it when
// the test ends.
func RunEtcd(t T, changes ...func(*embed.Config)) *kubernetes.Client {
	t.Helper()
	autoPortLock.Lock()
	defer autoPortLock.Unlock()
	config := newTestConfig(t)
	for _, change := range changes {
		change(config)
	}
	client, peer := config.ListenClientUrls[0].String(), config.ListenPeerUrls[0].String()
	flags := []string{
		"--name=" + config.Name,
		"--data-dir=" + filepath.Join(config.Dir, "data"),
		"--listen-client-urls=" + client,
		"--advertise-client-urls=" + client,
		"--listen-peer-urls=" + peer,
		"--initial-advertise-peer-urls=" + peer,
		"--initial-cluster=" + config.InitialCluster,
		"--watch-progress-notify-interval=" + config.WatchProgressNotifyInterval.String(),
		fmt.Sprintf("--quota-backend-bytes=%d", config.QuotaBackendBytes),
	}
	if tls := config.ClientTLSInfo; tls.CertFile != "" {
		flags = append(flags, "--cert-file="+tls.CertFile, "--key-file="+tls.KeyFile,
			"--trusted-ca-file="+tls.TrustedCAFile, "--client-cert-auth")
	}
	member := exec.Command(os.Getenv("CORESTONE"), flags...)
	if err := member.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		member.Process.Kill()
		member.Wait()
	})

	tls, err := config.ClientTLSInfo.ClientConfig()
	if err != nil {
		t.Fatal(err)
	}
	connected, err := kubernetes.New(clientv3.Config{
		TLS: tls, Endpoints: []string{client}, DialTimeout: 10 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { connected.Close() })
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	// The tests count requests, so wait for the member before installing the recorder.
	if _, err := connected.Client.Get(ctx, "ready"); err != nil {
		t.Fatal(err)
	}
	recorder := storagetesting.NewKubernetesRecorder(connected.Kubernetes)
	connected.KV = storagetesting.NewKVRecorder(connected.KV, recorder)
	connected.Kubernetes = recorder
	return connected
}
