package target_test

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/target"
)

// closingGate lets hosts write until it closes.
type closingGate struct{ closes target.Boot }

func (closingGate) Incarnation() target.Incarnation { return 1 }
func (closingGate) Now() target.Boot                { return target.Boot(time.Hour) }

func (o closingGate) Enter(_ target.Incarnation, op target.Op, now target.Boot) error {
	if op == target.OpWrite && now >= o.closes {
		return target.ErrNotReady
	}
	return nil
}

func (closingGate) Leave(target.Incarnation, target.Op, target.Boot) error { return nil }

// This example serves an in-memory disk with a custom gate to any initiator that reaches 127.0.0.1,
// and then uses the disk from an initiator.
func Example() {
	ctx := context.Background()
	disk, err := mem.New(1<<20, 512)
	if err != nil {
		panic(err)
	}
	defer disk.Close()
	srv, err := target.New(target.Options{})
	if err != nil {
		panic(err)
	}
	defer srv.Close()

	const iqn = "iqn.2026-01.org.example:disks"
	portal := netip.MustParseAddrPort("127.0.0.1:0") // any free port
	if err := srv.Apply(target.Config{Targets: []target.Target{{
		IQN: iqn, TPGT: 1, RelPort: 1, Portals: []netip.AddrPort{portal}, ACL: target.ACL{Open: true},
		LUNs: []target.LUN{{Number: 1, Volume: "scratch", Generation: 1, Device: disk,
			Gate:     closingGate{closes: target.Boot(2 * time.Hour)},
			Identity: target.Identity{Product: "scratch", Serial: "1"}}},
	}}}); err != nil {
		panic(err)
	}
	at, _ := srv.Addr(portal)

	d, err := initiator.OpenURL(ctx, fmt.Sprintf("iscsi://%s/%s/1", at, iqn),
		initiator.Config{InitiatorName: "iqn.2026-01.org.example:me"})
	if err != nil {
		panic(err)
	}
	defer d.Close()
	fmt.Println(d.Info().Size, d.WriteAt(ctx, make([]byte, 512), 0, 0))
	// Output: 1048576 <nil>
}
