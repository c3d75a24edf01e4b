package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	_ "net/http/pprof" // asked for by -pprof alone
	"net/netip"
	"os"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/worker/storage"
	"github.com/blockhouse-san/blockhouse/target"
)

// served is the message that the serving process sends to its parent on stdout.
type served struct {
	Portal string `json:"portal"`
}

// serve is the process being measured. It runs target.Server on block/file behind the storage
// worker's gates, with the worker's settings. Unlike a real worker it has no link to the control
// process, which is not on the data path. It exits when its stdin closes.
func serve(args []string) error {
	fl := flag.NewFlagSet("serve", flag.ContinueOnError)
	plain := fl.String("file", "", "backing store of target "+iqnPlain)
	sums := fl.String("integrity", "", "backing store of target "+iqnIntegrity)
	prof := fl.String("pprof", "", "address on which to serve net/http/pprof")
	if err := fl.Parse(args); err != nil {
		return err
	}
	if *prof != "" {
		go func() { fmt.Fprintln(os.Stderr, http.ListenAndServe(*prof, nil)) }()
	}
	storage.TuneRuntime()
	cfg := config.Default()
	// The checks run as often as in clusterd, but a busy machine must not make them reset a session.
	srv, err := target.New(target.Options{NopInterval: cfg.ISCSI.NopInterval.D(), NopTimeout: time.Minute,
		StallLimit: time.Minute})
	if err != nil {
		return err
	}
	defer srv.Close()
	clock := env.Real{}
	gate := storage.NewNodeGate(clock, cfg.Times().TOrphan)
	gate.Extend(clock.Now().Add(time.Hour), 1)
	portal := netip.MustParseAddrPort("127.0.0.1:0")
	var c target.Config
	for i, st := range []struct{ iqn, path string }{{iqnPlain, *plain}, {iqnIntegrity, *sums}} {
		if st.path == "" {
			continue
		}
		d, err := openStore(st.path, st.iqn == iqnIntegrity)
		if err != nil {
			return err
		}
		defer d.Close()
		vg := storage.NewVolumeGate(gate)
		vg.SetRole(storage.Role{Access: storage.Serving})
		c.Targets = append(c.Targets, target.Target{IQN: st.iqn, TPGT: 1, RelPort: 1, Portals: []netip.AddrPort{portal},
			ACL: target.ACL{Open: true},
			LUNs: []target.LUN{{Number: 1, Volume: fmt.Sprintf("volume-%d", i), Generation: 1, Device: d, Gate: vg,
				Identity: target.Identity{Product: fmt.Sprintf("bench%03d", i), Revision: "0001",
					Serial: fmt.Sprintf("bench-%d", i), UUID: [16]byte{15: byte(i + 1)}}}}})
	}
	if err := srv.Apply(c); err != nil {
		return err
	}
	addr, ok := srv.Addr(portal)
	if !ok {
		return errors.New("the portal is not open")
	}
	if err := json.NewEncoder(os.Stdout).Encode(served{Portal: addr.String()}); err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, os.Stdin)
	return err
}

// openStore opens a backing store with the page cache, which is also tgtd's default.
func openStore(path string, integrity bool) (block.Device, error) {
	if integrity {
		return openIntegrity(context.Background(), path)
	}
	return file.Open(path, file.Options{Cache: file.Buffered})
}
