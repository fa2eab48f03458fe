//go:build linux

package troubles

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"

	tc "corestone.example/corestone/internal/testcluster"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// addRustClients watches and holds a lock through `corestone ctl`, with each member as the first endpoint.
func (w *workload) addRustClients() {
	endpoints := w.cluster.endpoints()
	for number, m := range w.cluster.members {
		c := ctl{program(w.t), []string{
			"ctl", "--endpoints=" + strings.Join(slices.Concat(endpoints[number:], endpoints[:number]), ","),
			fmt.Sprint("--command-timeout=", callTimeout),
		}}
		if w.cluster.user != "" {
			c.arguments = append(c.arguments, "--user="+w.cluster.user+":"+tc.Password)
		}
		name := "rust@" + m.name
		by := watcher{name, true, c.follow}
		w.watchers = append(w.watchers, by)
		for operation, key := range watchedKeys {
			w.watches = append(w.watches, w.newWatch(by, operation, key))
		}
		w.hold(name, c.holdLock)
	}
}

type ctl struct {
	program   string
	arguments []string
}

func (c ctl) follow(ctx context.Context, into *watch, from int64) error {
	// ctl does not print when its watch begins, so the first one starts with the history.
	into.hasBegun.Store(true)
	return c.run(ctx, fmt.Sprintf("watch %s --prefix --rev=%d -w json", into.key, max(from, 1)), func(line string) error {
		var response clientv3.WatchResponse
		err := json.Unmarshal([]byte(line), &response)
		if err == nil {
			into.receive(&response)
		}
		return err
	})
}

func (c ctl) holdLock(ctx context.Context, s *session) error {
	name := application + "/locks/" + s.client
	return c.run(ctx, fmt.Sprintf("lock %s --ttl=%d", name, sessionSeconds), func(key string) error {
		var lease int64
		_, err := fmt.Sscanf(key, name+"/%x", &lease)
		s.lease.Store(lease)
		return err
	})
}

// run passes on each line of a command that should never end, and returns why it did.
func (c ctl) run(ctx context.Context, words string, onLine func(string) error) error {
	var complaint strings.Builder
	process := exec.CommandContext(ctx, c.program, slices.Concat(c.arguments, strings.Fields(words))...)
	process.Stderr, process.SysProcAttr = &complaint, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	// That signal comes when the starting thread ends, so no host may take this one.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	output, err := process.StdoutPipe()
	if err != nil {
		return err
	}
	if err := process.Start(); err != nil {
		return err
	}
	lines := bufio.NewScanner(output)
	for err == nil && lines.Scan() {
		if lines.Text() != "" {
			err = onLine(lines.Text())
		}
	}
	process.Process.Kill()
	process.Wait()
	return cmp.Or(err, lines.Err(), fmt.Errorf("ctl has ended: %s", &complaint))
}
