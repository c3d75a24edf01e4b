package control

import (
	"context"
	"errors"
	"net/netip"
	"testing"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
)

func TestAdvertiseIP(t *testing.T) {
	t.Parallel()
	look := func(_ context.Context, _, host string) ([]netip.Addr, error) {
		switch host {
		case "localhost":
			return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
		case "debian": // /etc/hosts of a new machine
			return []netip.Addr{netip.MustParseAddr("127.0.1.1")}, nil
		case "n1.example":
			return []netip.Addr{netip.MustParseAddr("127.0.1.1"), netip.MustParseAddr("192.0.2.1")}, nil
		}
		return nil, errors.New("no such host")
	}
	for name, want := range map[string]string{
		"": "", "192.0.2.9": "192.0.2.9", "2001:db8::1": "2001:db8::1", "localhost": "127.0.0.1",
		"n1.example": "192.0.2.1", "debian": "", "nowhere": "",
	} {
		d := &Daemon{log: zap.NewNop(), cfg: config.Config{}}
		d.cfg.Listen.Advertise = name
		if got := d.advertiseIP(t.Context(), look); got != want {
			t.Errorf("%q is told as %q, want %q", name, got, want)
		}
	}
}
