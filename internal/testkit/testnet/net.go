// Package testnet builds small private networks for tests from Linux network namespaces. A network
// has a hub with bridges, nodes with addresses on those bridges, and tap devices for guests. Faults
// can be injected between any two endpoints.
//
// Every namespace is anonymous and is kept alive by a holder process, which exits with the test.
// Nothing has to be deleted, nothing is left behind if the test binary is killed, and names cannot
// collide. Root creates the namespaces directly, and an ordinary user creates them inside a user
// namespace (unshare -Urn). In both cases they are configured with iproute2, nft and nsenter on the
// holder's PID.
//
// A test that uses the package needs no setup in TestMain.
//
// # Link faults
//
// Tests inject link faults only with these operations:
//
//	Net.Drop              loses frames in one direction
//	Net.Cut               loses frames in both directions
//	Net.DropFromCommand   loses iSCSI traffic, starting at a SCSI command
//	Port.Delay            delays the frames to a node
//	Port.Reject           resets TCP connections to a node, as a firewall does
//	Port.Shape, Unshape   limits the rate to a node
//	Port.Down, Up         takes the carrier away, as a pulled cable does
//	Port.DelAddr, AddAddr takes a node's address away
//	Proxy                 delays, limits, stalls or resets TCP connections, and needs no namespace
//
// A Traffic limits a fault to a port number, to large packets or to a percentage of the frames.
// Fault.Heal ends one fault, and Net.Heal ends all faults except those of a Proxy.
//
// Frames are lost and delayed by nftables rules of the netdev family on the hub's end of each link.
// The rules therefore act below ARP and IP, and affect guests and nodes alike. The package does not
// use netem, because the kernel may not have it.
package testnet

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// Option changes how New creates the namespaces.
type Option int

// UserNamespace uses a user namespace even when the test runs as root.
const UserNamespace Option = 1

// Net is one hub namespace and its nodes. Methods fail the test on error. They are safe for
// concurrent use, but methods that can fail the test must be called from the test's goroutine.
type Net struct {
	t    testing.TB
	user bool // inside a user namespace
	hub  *Node

	mu struct {
		sync.Mutex
		bridges int
		ports   []*Port
		tables  int            // number of nftables tables that faults have created
		repairs map[any]func() // undoes each active fault
	}
}

// New creates the hub namespace with its loopback up. It assigns the test to the system tier, and
// fails it if the machine allows neither kind of namespace.
func New(t testing.TB, opts ...Option) *Net {
	t.Helper()
	testproc.Need(t, "ip", "nft", "nsenter", "unshare")
	n := &Net{t: t}
	n.mu.repairs = map[any]func(){}
	why := probe("-n")
	if why != nil || len(opts) > 0 && opts[0] == UserNamespace {
		n.user = true
		if err := probe("-Urn"); err != nil {
			t.Fatalf("create a network namespace: unshare -n: %v; unshare -Urn: %v", why, err)
		}
	}
	n.hub = n.newNode("hub")
	return n
}

func probe(flags string) error {
	prog, err := testproc.Find("unshare")
	if err != nil {
		return err
	}
	if out, err := exec.Command(prog, flags, "true").CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, bytes.TrimSpace(out))
	}
	return nil
}

// User reports whether the namespaces are inside a user namespace. There, UID 0 is the user who
// runs the test, and the files of other users appear to belong to the user "nobody".
func (n *Net) User() bool { return n.user }

// Hub returns the namespace that holds the bridges and taps. Processes started in it can reach
// every bridge.
func (n *Net) Hub() *Node { return n.hub }

// Node creates a namespace that has only a loopback interface. Bridge.Attach adds links to it.
func (n *Net) Node(name string) *Node {
	n.t.Helper()
	return n.newNode(name)
}

// Bridge is a network segment. The hub has the address Addr on it.
type Bridge struct {
	net  *Net
	id   int
	dev  string
	mac  string
	addr netip.Prefix
	hub  *Port
}

// Bridge creates a segment. cidr is the hub's address on it, such as 10.99.0.1/24.
func (n *Net) Bridge(cidr string) *Bridge {
	n.t.Helper()
	addr, err := netip.ParsePrefix(cidr)
	if err != nil {
		n.t.Fatalf("bridge: %v", err)
	}
	n.mu.Lock()
	id := n.mu.bridges
	n.mu.bridges++
	n.mu.Unlock()
	b := &Bridge{net: n, id: id, dev: "br" + strconv.Itoa(id), mac: mac(id, 0), addr: addr}
	b.hub = &Port{Dev: b.dev, MAC: b.mac, Addr: addr, bridge: b}
	n.hub.ip(
		fmt.Sprintf("link add %s address %s type bridge forward_delay 0 stp_state 0 mcast_snooping 0", b.dev, b.mac),
		fmt.Sprintf("addr add %s dev %s", addr, b.dev),
		fmt.Sprintf("link set %s up", b.dev),
	)
	return b
}

// IP returns the hub's address on the segment, without the prefix length.
func (b *Bridge) IP() string { return b.addr.Addr().String() }

// Hub returns the hub's own port on the segment, for faults that affect processes in the hub.
func (b *Bridge) Hub() *Port { return b.hub }

// mac returns a locally administered MAC address that is unique within one Net.
func mac(bridge, port int) string {
	return fmt.Sprintf("02:bb:00:%02x:%02x:%02x", bridge, port>>8, port&255)
}

// Port is one end of a segment: a node's link, a guest's tap, or the hub itself.
type Port struct {
	Dev  string       // device in the hub
	MAC  string       // address of the far end: the node's or the guest's interface
	Addr netip.Prefix // address of the far end; zero for a tap, whose guest has it
	If   string       // device in the node; empty for a tap

	bridge *Bridge
	node   *Node
	line   *delayLine // created by the first call of Delay
}

// Node returns the namespace at the far end, or nil for a tap and for the hub's own port.
func (p *Port) Node() *Node { return p.node }

// IP returns the far end's address without the prefix length.
func (p *Port) IP() string { return p.Addr.Addr().String() }

func (b *Bridge) newPort(addr netip.Prefix, node *Node) *Port {
	n := b.net
	n.mu.Lock()
	defer n.mu.Unlock()
	k := len(n.mu.ports) + 1
	p := &Port{Dev: "p" + strconv.Itoa(k), MAC: mac(b.id, k), Addr: addr, bridge: b, node: node}
	n.mu.ports = append(n.mu.ports, p)
	return p
}

// Attach connects the node to the segment through a new interface with the address cidr, and brings
// the interface up.
func (b *Bridge) Attach(node *Node, cidr string) *Port {
	t := b.net.t
	t.Helper()
	addr, err := netip.ParsePrefix(cidr)
	if err != nil {
		t.Fatalf("attach %s: %v", node.name, err)
	}
	p := b.newPort(addr, node)
	p.If = fmt.Sprintf("eth%d", node.links)
	node.links++
	b.net.hub.ip(
		fmt.Sprintf("link add %s type veth peer name %s address %s netns %d", p.Dev, p.If, p.MAC, node.proc.PID()),
		fmt.Sprintf("link set %s master %s up", p.Dev, b.dev),
	)
	node.ip(
		fmt.Sprintf("addr add %s dev %s", addr, p.If),
		fmt.Sprintf("link set %s up", p.If),
	)
	return p
}

// BehindBridge moves the port's address to a bridge inside its node, as on a hypervisor. The bridge also has a
// guest's port, so it keeps its carrier when the cable is pulled.
func (p *Port) BehindBridge() *Port {
	p.bridge.net.t.Helper()
	bridge, guest := "br-"+p.If, "vm-"+p.If
	p.ownNode().ip(
		fmt.Sprintf("addr del %s dev %s", p.Addr, p.If),
		fmt.Sprintf("link add %s address %s type bridge", bridge, p.MAC),
		fmt.Sprintf("link add %[1]s type veth peer name %[1]s-port", guest),
		fmt.Sprintf("link set %s master %s", p.If, bridge),
		fmt.Sprintf("link set %s-port master %s up", guest, bridge),
		"link set "+guest+" up",
		"link set "+bridge+" up",
		fmt.Sprintf("addr add %s dev %s", p.Addr, bridge),
	)
	p.If = bridge
	return p
}

// Tap creates a tap device on the segment for a guest. The guest must use the port's MAC address.
func (b *Bridge) Tap() *Port {
	t := b.net.t
	t.Helper()
	f, err := os.OpenFile("/dev/net/tun", os.O_RDWR, 0)
	if err != nil {
		t.Fatalf("create a tap device: %v", err)
	}
	f.Close()
	p := b.newPort(netip.Prefix{}, nil)
	b.net.hub.ip(
		fmt.Sprintf("tuntap add dev %s mode tap", p.Dev),
		fmt.Sprintf("link set %s master %s up", p.Dev, b.dev),
	)
	return p
}

// Capture writes the segment's frames to a pcap file until the returned process is closed or the test ends. It needs
// tshark's dumpcap.
func (b *Bridge) Capture(file string) *testproc.Proc {
	b.net.t.Helper()
	testproc.Need(b.net.t, "dumpcap")
	p := b.net.hub.Start(testproc.Spec{Name: "dumpcap-" + b.dev, Args: []string{"dumpcap", "-q", "-i", b.dev, "-w", file}})
	p.MustWaitFor(b.net.t, "^File: ", time.Minute)
	return p
}
