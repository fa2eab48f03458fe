//go:build linux

package troubles

import (
	"fmt"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	tc "corestone.example/corestone/internal/testcluster"
	"golang.org/x/sys/unix"
)

// A host is a thread with its own network namespace and disk, which the processes that it starts inherit.
type host struct {
	t        *testing.T
	address  string
	threadID int
	disk     *disk
	jobs     chan func()
}

func newHost(t *testing.T) *host {
	h := &host{t: t, jobs: make(chan func())}
	go func() {
		// The thread is never unlocked, and so ends with this goroutine.
		runtime.LockOSThread()
		for job := range h.jobs {
			job()
		}
	}()
	t.Cleanup(func() { close(h.jobs) })
	h.do(func() error {
		h.threadID = unix.Gettid()
		return unix.Unshare(unix.CLONE_NEWNET)
	})
	h.connect()
	h.disk = newDisk(h)
	return h
}

// do calls f on the host's thread, and ends the test if it fails.
func (h *host) do(f func() error) {
	h.t.Helper()
	result := make(chan error)
	h.jobs <- func() { result <- f() }
	tc.Check(h.t, <-result)
}

// run runs a tool on the host.
func (h *host) run(command, input string) (output string) {
	h.do(func() (err error) {
		output, err = run(command, input)
		return err
	})
	return output
}

// run runs a tool in the namespace of the calling thread.
func run(command, input string) (string, error) {
	words := strings.Fields(command)
	tool := exec.Command(words[0], words[1:]...)
	tool.Stdin = strings.NewReader(input + "\n")
	output, err := tool.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", command, err, output)
	}
	return string(output), nil
}
