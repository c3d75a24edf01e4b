package lab

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
)

// TestSlowLink checks that a host keeps its session while it reads 32 MiB at a time over a 10 MB/s
// link.
func TestSlowLink(t *testing.T) {
	t.Parallel()
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	image := filepath.Join(t.TempDir(), "disk")
	if err := os.WriteFile(image, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(image, 256<<20); err != nil {
		t.Fatal(err)
	}
	const iqn = "iqn.2026-11.lab:slow"
	startTarget(t, l, br, "blockhouse", iqn, image)
	ln, err := l.Net.Hub().Listen("tcp", br.IP()+":3261")
	if err != nil {
		t.Fatal(err)
	}
	p := testnet.StartProxy(t, ln, func(ctx context.Context) (net.Conn, error) {
		return l.Net.Hub().Dial(ctx, "tcp", br.IP()+":3260")
	})
	p.SetRate(10e6)

	g := l.Boot(Config{Name: "host1", Links: []Link{{br, "10.99.0.11/24"}}, Timeout: 2 * time.Minute})[0]
	g.StartInitiator("iqn.2026-11.lab.blockhouse:host1")
	g.MustRun("iscsiadm -m node -o new -T " + iqn + " -p " + p.Addr() + ",1")
	d := g.Login(iqn, p.Addr(), 1)[0]
	out := g.MustRun("dd if=" + d + " of=/dev/null bs=32M count=1 iflag=direct 2>&1; dmesg")
	if m := complaint.FindString(out); m != "" {
		t.Errorf("%s in:\n%s", m, out)
	}
}
