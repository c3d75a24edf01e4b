package e2e

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

const wce = 0x04 // in the first byte of the caching page

// caching reads the caching mode page, after the unit attentions that come first.
func (p *path) caching(control uint64) scsi.ModePage {
	p.t.Helper()
	cdb, err := scsi.Build(scsi.OpModeSense10, scsi.NoSA, scsi.Arg{ID: scsi.FPage, Value: scsi.ModeCaching},
		scsi.Arg{ID: scsi.FPC, Value: control}, scsi.Arg{ID: scsi.FAlloc, Value: 252})
	if err != nil {
		p.t.Fatal(err)
	}
	in := make([]byte, 252)
	res := p.exec(cdb, nil, in)
	m, _, err := scsi.ParseMode(in[:res.N], true)
	if err = errors.Join(res.Err(), err); err != nil || len(m.Pages) != 1 {
		p.t.Fatalf("MODE SENSE at %s: %v", p.node.Name, err)
	}
	return m.Pages[0]
}

// selects sets a mode page with MODE SELECT.
func (p *path) selects(page scsi.ModePage) {
	p.t.Helper()
	page.Saveable = false
	list := (&scsi.ModeData{Pages: []scsi.ModePage{page}}).Bytes10()
	cdb, err := scsi.Build(scsi.OpModeSelect10, scsi.NoSA, scsi.Arg{ID: scsi.FPF, Value: 1},
		scsi.Arg{ID: scsi.FParamLen, Value: uint64(len(list))})
	if err != nil {
		p.t.Fatal(err)
	}
	if res := p.exec(cdb, list, nil); res.Err() != nil {
		p.t.Fatalf("MODE SELECT at %s: %v", p.node.Name, res.Err())
	}
}

// TestModesFollowTheVolume covers a host that has disabled the write cache and therefore no longer
// flushes. The cache must stay disabled on every later primary, from the first command on.
func TestModesFollowTheVolume(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.System) // the temporary directory must be on a disk
	c := cluster.New(t, 3, cluster.Config("[storage]\ncache = \"buffered\"\n[fence]\nhold_out = \"0s\"")).Up()
	iqn := c.Leader().OpenTarget(t.Context(), "disks")
	if _, err := retryIfUnknown(t, func(ctx context.Context) (api.LUN, error) {
		return api.Post[api.LUN](ctx, c.Leader().API(), api.PathLUNs, api.LUNCreate{Target: iqn, Volume: "v1",
			Size: 16 << 20, Replicas: 3, Node: "n1", LUN: 1, RequestID: "lun"})
	}); err != nil {
		t.Fatal(err)
	}

	// served waits until the volume has the given number of in-sync replicas, and opens a path to
	// its primary.
	var vol api.Volume
	served := func(copies int, but string) (p *path) {
		t.Helper()
		c.Wait(fmt.Sprintf("%d replicas in sync, and a primary other than %q", copies, but), 60*time.Second,
			func() (bool, string) {
				s, err := c.Leader().Status()
				if err != nil || s.Stale || len(s.Volumes) != 1 {
					return false, fmt.Sprint(err)
				}
				if vol = s.Volumes[0]; vol.State != "ready" || len(vol.ISR) < copies || vol.Primary == but {
					return false, cluster.JSON(vol)
				}

				// A port that is about to become active may still close its sessions.
				p = newPath(t, c, c.Node(vol.Primary), "iqn.2026-11.test:a", iqn)
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
				defer cancel()
				tur := scsi.TestUnitReady()
				for range 3 { // unit attentions
					res, err := p.s.Exec(ctx, 1, tur.Bytes(), scsi.DirNone, nil, nil)
					if err != nil || res.Err() == nil {
						return err == nil, fmt.Sprint(err)
					}
				}
				return false, vol.Primary + " does not serve yet"
			})
		return p
	}
	// write performs a write and returns the number of replica pages that are not durable once it
	// is acknowledged.
	write := func(p *path) (n uint64) {
		t.Helper()
		data := make([]byte, 64<<10)
		if res := p.exec(scsi.Write(4096, 128, false), data, nil); res.Err() != nil {
			t.Fatalf("write at %s: %v", p.node.Name, res.Err())
		}
		for _, node := range vol.ISR {
			n += unwritten(t, filepath.Join(c.Node(node).Dir, "data", "volumes", vol.UUID+".img"))
		}
		return n
	}
	off := func(when string, p *path) {
		t.Helper()
		for _, control := range []uint64{scsi.ModeCurrent, scsi.ModeSaved} {
			if page := p.caching(control); page.Body[0]&wce != 0 {
				t.Errorf("%s: the write cache is on at %s (page control %d)", when, p.node.Name, control)
			}
		}
		if n := write(p); n > 0 {
			t.Errorf("%s: %d pages of an acknowledged write are not durable", when, n)
		}
	}

	p := served(3, "")
	page := p.caching(scsi.ModeCurrent)
	if page.Body[0]&wce == 0 || !page.Saveable {
		t.Fatalf("the page at first: %+v", page)
	}
	c.Wait("a write is cached", time.Minute, func() (bool, string) { return write(p) > 0, "all was durable" })
	other := newPath(t, c, p.node, "iqn.2026-11.test:b", iqn)
	other.ready()
	other.told = nil

	page.Body[0] &^= wce
	p.selects(page)
	off("selected", p)
	if other.ready(); len(other.told) != 1 || other.told[0] != scsi.ASCModeChanged {
		t.Errorf("the other initiator received %v", other.told)
	}

	killWorker(t, p.node)
	off("after a restart of the worker", served(3, ""))

	dead := c.Node(vol.Primary)
	dead.Kill()
	off("after a node's death", served(2, dead.Name))
}
