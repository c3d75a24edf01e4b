package testnet

import (
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Traffic selects frames on the link of a node. The zero value selects all frames.
type Traffic struct {
	// Port selects only the frames to or from this TCP or UDP port of the node.
	Port int
	// LargerThan selects only the IP packets of more bytes than this.
	LargerThan int
	// Percent selects each frame independently with this probability.
	Percent int
}

// match returns the nftables expression that selects the traffic. The argument field names the
// header field that holds the node's port.
func (x Traffic) match(field string) (s string) {
	if x.Port > 0 {
		s += fmt.Sprintf("meta l4proto { tcp, udp } th %s %d ", field, x.Port)
	}
	if x.LargerThan > 0 {
		s += fmt.Sprintf("ip length > %d ", x.LargerThan)
	}
	if x.Percent > 0 {
		s += fmt.Sprintf("numgen random mod 100 < %d ", x.Percent)
	}
	return s
}

// DropSent discards the selected frames that the node sends.
func (p *Port) DropSent(x Traffic) *Fault {
	p.bridge.net.t.Helper()
	f := &Fault{net: p.bridge.net}
	f.add("in_"+p.Dev, x.match("sport")+"counter drop")
	return f
}

// DropReceived discards the selected frames on their way to the node.
func (p *Port) DropReceived(x Traffic) *Fault {
	p.bridge.net.t.Helper()
	f := &Fault{net: p.bridge.net}
	f.add("out_"+p.Dev, x.match("dport")+"counter drop")
	return f
}

// delayedMark is the packet mark of the frames that have passed a delay line.
const delayedMark = 1

// Delay holds back the selected frames on their way to the node. Unlike Proxy, it acts below TCP and
// needs no change of addresses. The latest call sets the delay for all faults of the port.
func (p *Port) Delay(x Traffic, d time.Duration) *Fault {
	p.bridge.net.t.Helper()
	if p.line == nil {
		p.line = newDelayLine(p)
	}
	p.line.delay.Store(int64(d))
	f := &Fault{net: p.bridge.net}
	f.add("out_"+p.Dev, fmt.Sprintf("meta mark != %d %scounter fwd to %q", delayedMark, x.match("dport"), p.line.dev))
	return f
}

// delayLine is a tap device in the hub that returns each frame after a delay. A rule then forwards
// the frame to the port.
type delayLine struct {
	dev   string
	delay atomic.Int64 // in ns
}

func newDelayLine(p *Port) *delayLine {
	n, l := p.bridge.net, &delayLine{dev: "d" + p.Dev}
	n.t.Helper()
	tap, err := n.hub.request(context.Background(), request{Op: "tap", Addr: l.dev})
	if err != nil {
		n.t.Fatal(err)
	}
	type frame struct {
		data []byte
		due  time.Time
	}
	queue := make(chan frame, 4096)
	var wg sync.WaitGroup
	wg.Go(func() {
		defer close(queue)
		for {
			b := make([]byte, 2048)
			k, err := tap.Read(b)
			if err != nil {
				return
			}
			queue <- frame{b[:k], time.Now().Add(time.Duration(l.delay.Load()))}
		}
	})
	wg.Go(func() {
		for f := range queue {
			time.Sleep(time.Until(f.due))
			_, _ = tap.Write(f.data) // fails only when the test ends
		}
	})
	n.t.Cleanup(func() {
		tap.Close()
		wg.Wait()
	})
	n.hub.ip("link set " + l.dev + " up")
	n.hub.nft(
		fmt.Sprintf("add chain netdev %s in_%s { type filter hook ingress device %q priority 0; }", table, l.dev, l.dev),
		fmt.Sprintf("add rule netdev %s in_%s meta mark set %d fwd to %q", table, l.dev, delayedMark, p.Dev),
	)
	return l
}

// openTap creates a tap device that exists until the returned file is closed. The file is
// nonblocking, so that Close interrupts a Read.
func openTap(name string) (*os.File, error) {
	ifr, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	ifr.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/net/tun: %w", err)
	}
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, ifr); err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("create tap device %s: %w", name, err)
	}
	return os.NewFile(uintptr(fd), name), nil
}
