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

// delayedMark is the packet mark of the frames that have passed a delay line.
const delayedMark = 1

// Delay holds back the selected frames on their way to the node. Unlike Proxy, it acts below TCP and
// needs no change of addresses. The latest call sets the delay for all faults of the port. The frames
// keep their order until the fault is healed, even if a later call shortens the delay.
func (p *Port) Delay(x Traffic, d time.Duration) *Fault {
	p.bridge.net.t.Helper()
	if p.line == nil {
		p.line = newDelayLine(p)
	}
	p.line.delay.Store(int64(d))
	rule := fmt.Sprintf("meta mark != %d %scounter fwd to %q", delayedMark, x.match(tcpAndUDP), p.line.dev)
	return p.bridge.net.hub.inject("netdev", chain(p.egress(), rule))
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
	back := chain(deviceHook("ingress", l.dev), fmt.Sprintf("meta mark set %d fwd to %q", delayedMark, p.Dev))
	n.hub.nft("table netdev "+l.dev+" {", back, "}")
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
