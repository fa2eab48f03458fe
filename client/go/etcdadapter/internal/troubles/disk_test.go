//go:build linux

package troubles

import (
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A disk delays the syncs of a host's processes, in the same way for both servers. See seccomp_unotify(2).
type disk struct {
	t        *testing.T
	listener uintptr
	slowness atomic.Pointer[slowness]
}

type slowness struct {
	perSync time.Duration
	until   time.Time
	wasFelt atomic.Bool
}

// These are the kernel's seccomp_notif and seccomp_notif_resp.
type (
	notification struct {
		id uint64
		_  [72]byte
	}
	verdict struct {
		id    uint64
		_     [12]byte
		flags uint32
	}
)

func newDisk(h *host) *disk {
	d := &disk{t: h.t}
	h.do(d.interceptSyncs)
	go d.serve()
	return d
}

func (d *disk) interceptSyncs() error {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FSYNC, Jt: 1},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FDATASYNC, Jf: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER,
		unix.SECCOMP_FILTER_FLAG_NEW_LISTENER, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return os.NewSyscallError("seccomp", errno)
	}
	d.listener = listener
	return nil
}

// serve returns once the host and its processes have ended.
func (d *disk) serve() {
	var held sync.WaitGroup
	defer unix.Close(int(d.listener))
	defer held.Wait()
	for {
		events := []unix.PollFd{{Fd: int32(d.listener), Events: unix.POLLIN}}
		unix.Poll(events, -1)
		if events[0].Revents&unix.POLLHUP != 0 {
			return
		}
		var call notification
		if events[0].Revents&unix.POLLIN == 0 || !d.control(unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&call)) {
			continue
		}
		s := d.slowness.Load()
		if s == nil {
			d.resume(call)
			continue
		}
		s.wasFelt.Store(true)
		held.Go(func() {
			time.Sleep(min(s.perSync, time.Until(s.until)))
			d.resume(call)
		})
	}
}

func (d *disk) resume(call notification) {
	d.control(unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&verdict{id: call.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}))
}

// control returns false if a signal has interrupted the sync, which the kernel then begins again.
func (d *disk) control(request uintptr, argument unsafe.Pointer) bool {
	for {
		switch _, _, errno := unix.Syscall(unix.SYS_IOCTL, d.listener, request, uintptr(argument)); errno {
		case unix.EINTR:
		case 0, unix.ENOENT:
			return errno == 0
		default:
			panic(errno)
		}
	}
}

func (d *disk) delaySyncs(perSync, length time.Duration) {
	s := &slowness{perSync: perSync, until: time.Now().Add(length)}
	d.slowness.Store(s)
	time.Sleep(length)
	d.slowness.Store(nil)
	if !s.wasFelt.Load() {
		d.t.Fatal("no sync was delayed")
	}
}
