//go:build linux

package troubles

import (
	"fmt"
	"os"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	tc "corestone.example/corestone/internal/testcluster"
)

// The test's own namespace holds the clients, and routes between the hosts.
const routerAddress = "10.0.0.1"

const (
	ip  = "ip -batch -"
	nft = "nft -f -"
)

var hostCount atomic.Int32

func startRouter(t *testing.T) {
	tc.Must(run(ip, "link set lo up"))(t)
	tc.Check(t, os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0))
}

func (h *host) linkName() string { return "h" + h.address }

// connect gives the host an address, and a link to the router.
func (h *host) connect() {
	number := hostCount.Add(1)
	h.address = fmt.Sprintf("10.1.%d.%d", number>>8, number&255)
	tc.Must(run(ip, fmt.Sprintf(`link add name %[1]s type veth peer name eth0 netns %[2]d
		address add %[3]s peer %[4]s dev %[1]s
		link set %[1]s up`, h.linkName(), h.threadID, routerAddress, h.address)))(h.t)
	h.run(ip, fmt.Sprintf(`link set lo up
		address add %[1]s peer %[2]s dev eth0
		link set eth0 up
		route add default via %[2]s`, h.address, routerAddress))
}

// dropPackets loses those packets on the host's link that match an expression of nftables. Each end
// drops what arrives, because TCP would notice a drop at the sender, and not back off.
func (h *host) dropPackets(match string, length time.Duration) {
	table := "table ip " + h.linkName()
	rules := func(link string) string {
		return fmt.Sprintf(`%s {
			counter lost {}
			chain loss { type filter hook prerouting priority 0; iifname %q %s counter name lost drop; }
		}`, table, link, match)
	}
	atBothEnds := func(command string) string { return tc.Must(run(nft, command))(h.t) + h.run(nft, command) }
	tc.Must(run(nft, rules(h.linkName())))(h.t)
	over := time.After(length)
	h.run(nft, rules("eth0"))
	<-over
	atBothEnds("flush " + table)
	counters := atBothEnds("list " + table)
	atBothEnds("delete " + table)
	if !regexp.MustCompile(`packets [1-9]`).MatchString(counters) {
		h.t.Fatal("no packet was dropped:", counters)
	}
}
