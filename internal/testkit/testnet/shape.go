package testnet

import (
	"fmt"
	"strings"
)

// Shape limits the traffic to the node to a rate such as "80mbit". As a switch does, the port drops the frames
// that exceed its buffer.
func (p *Port) Shape(rate string) {
	n := p.bridge.net
	n.t.Helper()
	if out, err := n.hub.Run("tc", "qdisc", "add", "dev", p.Dev, "root", "tbf", "rate", rate, "burst", "64k", "latency", "15ms"); err != nil {
		n.t.Fatal(err, out)
	}
}

// Shaped returns the bytes that the port has sent, and the frames that it has dropped, since the call of Shape.
func (p *Port) Shaped() (sent, dropped int64) {
	n := p.bridge.net
	n.t.Helper()
	out, err := n.hub.Run("tc", "-s", "qdisc", "show", "dev", p.Dev)
	if err == nil {
		_, stats, _ := strings.Cut(out, "Sent")
		_, err = fmt.Sscanf(stats, "%d bytes %d pkt (dropped %d", &sent, new(int64), &dropped)
	}
	if err != nil {
		n.t.Fatal(err, out)
	}
	return sent, dropped
}

// Unshape removes the limit of Shape.
func (p *Port) Unshape() {
	n := p.bridge.net
	n.t.Helper()
	if out, err := n.hub.Run("tc", "qdisc", "del", "dev", p.Dev, "root"); err != nil {
		n.t.Fatal(err, out)
	}
}
