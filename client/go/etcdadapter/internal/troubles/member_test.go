//go:build linux

package troubles

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A member is a process of either server.
type member struct {
	*host
	name, path string
	id         uint64
	flags      []string
	process    *exec.Cmd
}

func program(t *testing.T) string {
	variable := "CORESTONE_TEST_BINARY"
	if *onEtcd {
		variable = "CORESTONE_TEST_ETCD"
	}
	if os.Getenv(variable) == "" {
		t.Fatalf("set %s to the absolute path of the server", variable)
	}
	return os.Getenv(variable)
}

func (m *member) clientURL() string { return "http://" + m.address + ":2379" }
func (m *member) peerURL() string   { return "http://" + m.address + ":2380" }

// start does not wait until the member serves.
func (m *member) start() {
	flags := append([]string{
		"--name=" + m.name, "--data-dir=" + m.path, "--bcrypt-cost=4", "--watch-progress-notify-interval=5s",
		"--listen-client-urls=" + m.clientURL(), "--advertise-client-urls=" + m.clientURL(),
		"--listen-peer-urls=" + m.peerURL(), "--initial-advertise-peer-urls=" + m.peerURL(),
	}, m.flags...)
	if !*onEtcd {
		// The syncs of io_uring would bypass the disk's filter.
		flags = append(flags, "--io-driver=portable", "--cores=1", "--pin=false", "--space-reserve-bytes=0")
	}
	log := tc.Must(os.OpenFile(m.path+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600))(m.t)
	defer log.Close()
	process := exec.Command(program(m.t), flags...)
	process.Stderr, process.SysProcAttr = log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	m.do(process.Start)
	m.process = process
}

func (m *member) signal(signal syscall.Signal) { tc.Check(m.t, m.process.Process.Signal(signal)) }

// state returns the letter by which ps shows the state of the process.
func (m *member) state() byte {
	stat := tc.Must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", m.process.Process.Pid)))(m.t)
	return stat[bytes.LastIndexByte(stat, ')')+2]
}

func (m *member) stop(signal syscall.Signal) {
	m.signal(signal)
	tc.Until(m.t, func() bool { return m.state() == 'Z' })
	m.process.Wait()
	m.process = nil
}

func (m *member) pause(length time.Duration) {
	m.signal(syscall.SIGSTOP)
	time.Sleep(length)
	tc.Until(m.t, func() bool { return m.state() == 'T' })
	m.signal(syscall.SIGCONT)
}

// throttle lets the process run for a tenth of each period, like a cgroup that exhausts its quota.
func (m *member) throttle(period, length time.Duration) {
	for began := time.Now(); time.Since(began) < length; time.Sleep(period / 10) {
		m.pause(period * 9 / 10)
	}
}

// timesBehind returns how often corestone has logged that the member is behind its leader.
func (m *member) timesBehind() int {
	return bytes.Count(tc.Must(os.ReadFile(m.path+".log"))(m.t), []byte("this member is behind the leader, and sends its clients"))
}

func (m *member) close() {
	if m.process != nil {
		m.stop(syscall.SIGKILL)
	}
	if m.t.Failed() {
		log, _ := os.ReadFile(m.path + ".log")
		m.t.Logf("the end of the log of %s:\n%s", m.name, log[max(0, len(log)-8000):])
	}
}

// connectOperator returns a new client, so that no backoff or token remains from an earlier trouble.
func (m *member) connectOperator() (operator *clientv3.Client) {
	tc.Eventually(m.t, func() (err error) {
		operator, err = clientv3.New(clientConfig("root", m.clientURL()))
		return err
	})
	return operator
}
