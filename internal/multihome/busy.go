package multihome

import (
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
)

// A switch drops packets when a link is saturated, so a late probe proves little while either machine moves bulk data.

const (
	// busyRate is the traffic, in bytes per second, from which a machine is busy. It is far above that of the
	// probes, and a third of what a link of 100 Mbit/s carries.
	busyRate = 4 << 20
	// busySample is the shortest time between two readings of the counters.
	busySample = 50 * time.Millisecond
	// busyMemory bridges the pauses of a transfer.
	busyMemory = 3 * time.Second
	// guestListAge is how long the list of the guests' ports is used.
	guestListAge = 10 * time.Second
)

// trafficMeter tells whether this machine is busy. It is safe for concurrent use.
type trafficMeter struct {
	// total returns the largest number of bytes that one interface has moved since the previous call.
	total func() uint64

	mu          sync.Mutex
	read, until time.Time
}

func (m *trafficMeter) busy(now time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if elapsed := now.Sub(m.read); elapsed >= busySample {
		if float64(m.total()) >= busyRate*elapsed.Seconds() {
			m.until = now.Add(busyMemory)
		}
		m.read = now
	}
	return now.Before(m.until)
}

// interfaceTraffic returns a function for trafficMeter.total that reads the kernel's counters.
func interfaceTraffic() func() uint64 {
	var before map[string]uint64
	var guests map[string]bool
	var listed time.Time
	return func() (most uint64) {
		if time.Since(listed) > guestListAge {
			links, _ := netlink.LinkList() // without the list, every interface counts
			guests, listed = guestPorts(links), time.Now()
		}
		table, _ := os.ReadFile("/proc/self/net/dev") // without the counters, the machine is never busy
		now := parseInterfaceCounters(string(table))
		for name, n := range now {
			if old, known := before[name]; known && n > old && !guests[name] {
				most = max(most, n-old)
			}
		}
		before = now
		return most
	}
}

// guestPorts returns the names of the bridge ports of virtual machines and containers. Their traffic loads a network
// only if it also passes another interface.
func guestPorts(links []netlink.Link) map[string]bool {
	names := map[string]bool{}
	for _, l := range links {
		if kind := l.Type(); l.Attrs().MasterIndex != 0 && (kind == "tuntap" || kind == "veth") {
			names[l.Attrs().Name] = true
		}
	}
	return names
}

// parseInterfaceCounters returns the bytes that each interface other than the loopback has received and sent.
func parseInterfaceCounters(table string) map[string]uint64 {
	const received, sent = 0, 8
	out := map[string]uint64{}
	for line := range strings.Lines(table) {
		name, counters, _ := strings.Cut(strings.TrimSpace(line), ":")
		if f := strings.Fields(counters); len(f) > sent && name != "lo" {
			in, _ := strconv.ParseUint(f[received], 10, 64)
			written, _ := strconv.ParseUint(f[sent], 10, 64)
			out[name] = in + written
		}
	}
	return out
}

// Busy reports whether this machine moves bulk data, or a node has recently said so in its probes.
func (n *Network) Busy(node string) bool {
	if n == nil {
		return false
	}
	now := time.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.busy(node, now)
}

// busy is like Busy for a caller that holds mu.
func (n *Network) busy(node string, now time.Time) bool {
	return now.Before(n.busyPeers[node]) || n.meter.busy(now)
}
