package testnet

import (
	"fmt"
	"maps"
	"regexp"
	"strconv"
	"strings"
)

// Traffic selects the frames that match all of its fields. The zero value selects all frames.
type Traffic struct {
	// SourcePort and DestinationPort select TCP segments and UDP datagrams by their port numbers.
	SourcePort, DestinationPort int
	// NewConnections selects only the segments that open a TCP connection.
	NewConnections bool
	// LargerThan selects only the IP packets of more bytes than this.
	LargerThan int
	// Percent selects each frame independently with this probability.
	Percent int
}

const tcpAndUDP = "{ tcp, udp }"

// match returns the nftables expression that selects the traffic. The argument names the protocols
// to which the port numbers apply.
func (x Traffic) match(protocols string) (s string) {
	if x.NewConnections {
		s += "tcp flags & (syn | ack) == syn "
	} else if x.SourcePort > 0 || x.DestinationPort > 0 {
		s += "meta l4proto " + protocols + " "
	}
	if x.SourcePort > 0 {
		s += fmt.Sprintf("th sport %d ", x.SourcePort)
	}
	if x.DestinationPort > 0 {
		s += fmt.Sprintf("th dport %d ", x.DestinationPort)
	}
	if x.LargerThan > 0 {
		s += fmt.Sprintf("ip length > %d ", x.LargerThan)
	}
	if x.Percent > 0 {
		s += fmt.Sprintf("numgen random mod 100 < %d ", x.Percent)
	}
	return s
}

// Reversed returns the selection for the opposite direction, in which the port numbers are swapped.
func (x Traffic) Reversed() Traffic {
	x.SourcePort, x.DestinationPort = x.DestinationPort, x.SourcePort
	return x
}

// Drop discards frames from the port from to the port to, in this direction only. Broadcasts still
// pass. A nil from matches every sender. A nil to matches everything that from sends, including
// broadcasts. Both ports must be on the same segment. If selections are given, Drop discards only
// the frames that one of them selects.
func (n *Net) Drop(from, to *Port, only ...Traffic) *Fault {
	n.t.Helper()
	return n.hub.inject("netdev", n.chains(from, to, dropRules(only)...))
}

// Cut is Drop in both directions. The selections describe the frames from a to b, and are reversed
// for the other direction. If one port is nil, the other keeps its carrier but reaches no port.
func (n *Net) Cut(a, b *Port, only ...Traffic) *Fault {
	n.t.Helper()
	var back []Traffic
	for _, x := range only {
		back = append(back, x.Reversed())
	}
	return n.hub.inject("netdev", n.chains(a, b, dropRules(only)...)+n.chains(b, a, dropRules(back)...))
}

func dropRules(only []Traffic) (rules []string) {
	if len(only) == 0 {
		only = []Traffic{{}}
	}
	for _, x := range only {
		rules = append(rules, x.match(tcpAndUDP)+"counter drop")
	}
	return rules
}

// DropFromCommand is Drop for the traffic to TCP port 3260. For each sender, the fault begins with
// the first SCSI command that has the operation code.
func (n *Net) DropFromCommand(from, to *Port, opcode byte) *Fault {
	n.t.Helper()
	// The TCP header has 32 bytes with timestamps, and the CDB begins at byte 32 of the PDU.
	trigger := fmt.Sprintf("tcp dport 3260 @th,258,6 1 @th,512,8 %d add @senders { ip saddr }", opcode)
	return n.hub.inject("netdev", "set senders { type ipv4_addr; flags dynamic; }\n"+
		n.chains(from, to, trigger, "tcp dport 3260 ip saddr @senders counter drop"))
}

// Reject makes the firewall of the port's node answer the selected TCP segments with a reset. The
// firewall applies to all interfaces of the node.
func (p *Port) Reject(x Traffic) *Fault {
	p.bridge.net.t.Helper()
	return p.ownNode().inject("inet", chain(hook{"input", "input"}, x.match("tcp")+"counter reject with tcp reset"))
}

// Down takes the link down, so that both ends lose their carrier.
func (p *Port) Down() {
	p.bridge.net.t.Helper()
	p.bridge.net.hub.ip("link set " + p.Dev + " down")
	p.bridge.net.setRepair(carrierOf{p}, p.Up)
}

// Up restores the link.
func (p *Port) Up() {
	p.bridge.net.t.Helper()
	p.bridge.net.hub.ip("link set " + p.Dev + " up")
	p.bridge.net.setRepair(carrierOf{p}, nil)
}

// DelAddr removes the node's address and leaves the link up, like `ip addr del`.
func (p *Port) DelAddr() {
	p.bridge.net.t.Helper()
	p.ownNode().ip(fmt.Sprintf("addr del %s dev %s", p.Addr, p.If))
	p.bridge.net.setRepair(addressOf{p}, p.AddAddr)
}

// AddAddr restores the node's address.
func (p *Port) AddAddr() {
	p.bridge.net.t.Helper()
	p.ownNode().ip(fmt.Sprintf("addr add %s dev %s", p.Addr, p.If))
	p.bridge.net.setRepair(addressOf{p}, nil)
}

func (p *Port) ownNode() *Node {
	if p.node == nil {
		p.bridge.net.t.Helper()
		p.bridge.net.t.Fatalf("port %s has no node; change a guest's address or firewall inside the guest", p.Dev)
	}
	return p.node
}

// These types and *Fault are the keys of Net.mu.repairs.
type (
	carrierOf struct{ *Port }
	addressOf struct{ *Port }
)

// setRepair records the function that undoes a fault, or with nil that the fault is over. It reports
// whether the fault was active.
func (n *Net) setRepair(fault any, repair func()) (active bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	_, active = n.mu.repairs[fault]
	if repair == nil {
		delete(n.mu.repairs, fault)
	} else {
		n.mu.repairs[fault] = repair
	}
	return active
}

// Heal heals every Fault, and restores every link that is down and every address that was removed.
func (n *Net) Heal() {
	n.t.Helper()
	n.mu.Lock()
	repairs := maps.Clone(n.mu.repairs)
	n.mu.Unlock()
	for _, repair := range repairs {
		repair()
	}
}

// Fault is a table of nftables rules that drop, delay or reject frames. All of its rules begin and
// end at the same instant.
type Fault struct {
	node  *Node
	table string // family and name
}

// inject creates a table with the given contents in the node.
func (nd *Node) inject(family, contents string) *Fault {
	n := nd.net
	n.t.Helper()
	n.mu.Lock()
	n.mu.tables++
	f := &Fault{nd, fmt.Sprintf("%s fault%d", family, n.mu.tables)}
	n.mu.Unlock()
	nd.nft("table "+f.table+" {", contents, "}")
	n.setRepair(f, f.Heal)
	return f
}

// Heal removes the fault. A second call does nothing.
func (f *Fault) Heal() {
	f.node.net.t.Helper()
	if f.node.net.setRepair(f, nil) {
		f.node.nft("delete table " + f.table)
	}
}

var packetCounter = regexp.MustCompile(`counter packets (\d+)`)

// Dropped returns the number of frames on which the fault has acted, so that a test can verify that
// the fault took effect. It must be called before the fault is healed.
func (f *Fault) Dropped() (total int) {
	f.node.net.t.Helper()
	for _, m := range packetCounter.FindAllStringSubmatch(f.node.mustRun("nft", "list table "+f.table), -1) {
		k, _ := strconv.Atoi(m[1]) // the pattern matches only digits
		total += k
	}
	return total
}

// hook is a place at which nftables sees packets.
type hook struct{ name, spec string }

func deviceHook(direction, dev string) hook {
	return hook{direction + "_" + dev, fmt.Sprintf("%s device %q", direction, dev)}
}

// ingress returns the hook for the frames that the far end of the port sends.
func (p *Port) ingress() hook { return deviceHook("ingress", p.Dev) }

// egress returns the hook for the frames that the far end of the port receives.
func (p *Port) egress() hook { return deviceHook("egress", p.Dev) }

// chain returns the definition of a chain with the rules.
func chain(h hook, rules ...string) string {
	return fmt.Sprintf("chain on_%s {\ntype filter hook %s priority 0;\n%s\n}\n", h.name, h.spec, strings.Join(rules, "\n"))
}

// chains returns the chains that apply the rules to the frames between two ports, as Drop describes.
func (n *Net) chains(from, to *Port, rules ...string) (text string) {
	n.t.Helper()
	var match string
	var hooks []hook
	switch {
	case from == nil && to == nil:
		n.t.Fatal("inject a link fault: both ports are nil")
	case to == nil && from.isHub():
		match, hooks = "ether saddr "+from.MAC+" ", from.bridge.hooks((*Port).egress)
	case to == nil:
		hooks = []hook{from.ingress()}
	case to.isHub() && from == nil:
		match, hooks = "ether daddr "+to.MAC+" ", to.bridge.hooks((*Port).ingress)
	case to.isHub():
		match, hooks = "ether daddr "+to.MAC+" ", []hook{from.ingress()}
	case from == nil:
		hooks = []hook{to.egress()}
	default:
		// Use the egress of to instead of the ingress of from, so that one kind of rule covers both
		// frames between two nodes and frames that involve the hub.
		match, hooks = "ether saddr "+from.MAC+" ether daddr "+to.MAC+" ", []hook{to.egress()}
	}
	var matched []string
	for _, rule := range rules {
		matched = append(matched, match+rule)
	}
	for _, h := range hooks {
		text += chain(h, matched...)
	}
	return text
}

func (p *Port) isHub() bool { return p.bridge.hub == p }

// hooks returns one hook of each port of the segment.
func (b *Bridge) hooks(of func(*Port) hook) (hooks []hook) {
	b.net.mu.Lock()
	defer b.net.mu.Unlock()
	for _, p := range b.net.mu.ports {
		if p.bridge == b {
			hooks = append(hooks, of(p))
		}
	}
	return hooks
}
