//go:build linux

package testcluster

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync"
	"time"
)

// callerIDOffset is where a peer's stream has the ID of its member. See docs/format/peer.md.
const callerIDOffset = 64

// A Caller is who opens a connection.
type Caller int

// The callers. Stranded is a client that can be cut off from all members, and Etcd one that reaches the client URL.
const (
	Peer Caller = iota
	Client
	Stranded
	Etcd
)

// A Flow is the state of a link. A cut one is silent, and delivers its data once it is repaired.
type Flow struct {
	IsCut          bool
	BytesPerSecond int // for each connection and direction; 0 for no limit
	Delay          time.Duration
}

// An Impairment is the state of one member's links.
type Impairment struct {
	Member         *Member
	MemberID       uint64
	Peers, Clients Flow
}

// A Network is the relays of a cluster.
type Network struct {
	mu         sync.Mutex
	changed    sync.Cond
	impairment Impairment
	stranded   Flow
	inUse      []*Member
	sockets    map[net.Conn]link
}

type link struct {
	caller   Caller
	callerID uint64
	member   *Member
}

// Impair replaces the impairment.
func (n *Network) Impair(i Impairment) { n.change(func() { n.impairment = i }) }

// Strand sets the state of the stranded client's links.
func (n *Network) Strand(f Flow) { n.change(func() { n.stranded = f }) }

// InUse has each member once for each connection of a client.
func (n *Network) InUse() (members []*Member) {
	n.change(func() { members = slices.Clone(n.inUse) })
	return members
}

// Reset breaks all connections to and from a member.
func (n *Network) Reset(m *Member, id uint64) {
	n.change(func() {
		for socket, l := range n.sockets {
			if l.member == m || l.callerID == id {
				socket.(*net.TCPConn).SetLinger(0)
				socket.Close()
			}
		}
	})
}

func (n *Network) change(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
	n.changed.Broadcast()
}

func (n *Network) serve(listener net.Listener, l link, target string) {
	for near, err := listener.Accept(); err == nil; near, err = listener.Accept() {
		go n.relay(near, l, target)
	}
}

func (n *Network) relay(near net.Conn, l link, target string) {
	defer near.Close()
	input := bufio.NewReader(near)
	// The peer port also serves HTTP, whose requests may be shorter than a hello.
	if start, _ := input.Peek(8); string(start) == "corepeer" {
		if start, err := input.Peek(callerIDOffset + 8); err == nil {
			l.callerID = binary.LittleEndian.Uint64(start[callerIDOffset:])
		}
	}
	n.delay(l, 0)
	far, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	n.change(func() { n.sockets[near] = l })
	defer n.change(func() { delete(n.sockets, near) })
	if l.caller == Client {
		n.change(func() { n.inUse = append(n.inUse, l.member) })
		defer n.change(func() {
			i := slices.Index(n.inUse, l.member)
			n.inUse = slices.Delete(n.inUse, i, i+1)
		})
	}
	go n.pump(l, input, far)
	n.pump(l, far, near)
}

func (n *Network) pump(l link, from io.Reader, to net.Conn) {
	defer to.Close()
	for buffer := make([]byte, 4096); ; {
		size, _ := from.Read(buffer)
		n.delay(l, size)
		if _, err := to.Write(buffer[:size]); size == 0 || err != nil {
			return
		}
	}
}

// delay waits for as long as the link needs to carry size bytes.
func (n *Network) delay(l link, size int) {
	n.mu.Lock()
	for n.flow(l).IsCut {
		n.changed.Wait()
	}
	f := n.flow(l)
	n.mu.Unlock()
	if f.BytesPerSecond > 0 {
		time.Sleep(f.Delay + time.Duration(size)*time.Second/time.Duration(f.BytesPerSecond))
	}
}

func (n *Network) flow(l link) Flow {
	switch i := n.impairment; {
	case l.caller == Stranded && n.stranded != Flow{}:
		return n.stranded
	case l.member != i.Member && (l.callerID == 0 || l.callerID != i.MemberID):
		return Flow{}
	case l.caller == Peer:
		return i.Peers
	default:
		return i.Clients
	}
}
