package e2e

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestVolumeGrowth grows a volume with checksums twice while the node of one replica is down. That
// replica must then resynchronize, keep its old data and be able to serve. The test also grows a
// volume on a user's file after the file has grown, and checks that an open session is notified.
func TestVolumeGrowth(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	first := c.Node("n1")
	a := first.API()
	iqn := first.OpenTarget(ctx, "disks")
	const mib = 1 << 20
	resize := func(name string, size int64) (api.Volume, error) {
		return api.Post[api.Volume](ctx, a, api.PathVolumes+"/"+name+"/resize", api.VolumeResize{Size: size})
	}
	capacity := func(p *path) int64 {
		got := make([]byte, 32)
		cdb, err := scsi.Build(scsi.OpServiceActionIn16, scsi.SAReadCapacity16,
			scsi.Arg{ID: scsi.FAlloc, Value: uint64(len(got))})
		if err != nil {
			t.Fatal(err)
		}
		if err := p.exec(cdb, nil, got).Err(); err != nil {
			t.Fatal(err)
		}
		return int64(binary.BigEndian.Uint64(got)+1) * 512
	}

	image := filepath.Join(t.TempDir(), "image")
	if err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, 16*mib)); err != nil {
		t.Fatal(err)
	}
	if _, err := api.Post[api.LUN](ctx, a, api.PathLUNs, api.LUNCreate{Volume: "own", Target: iqn, LUN: 1,
		Store: "file:" + image, Node: "n1", BlockSize: 512}); err != nil {
		t.Fatal(err)
	}
	p := newPath(t, c, first, "iqn.2026-11.test:growth", iqn)
	p.ready()
	if _, err := resize("own", 32*mib); api.AsError(err).Code != api.CodeRefused {
		t.Errorf("more than the file has: %v", err)
	}
	if err := os.Truncate(image, 32*mib); err != nil {
		t.Fatal(err)
	}
	if got := capacity(p); got != 16*mib {
		t.Errorf("%d bytes before anybody asked for more", got)
	}
	p.told = nil
	if v, err := resize("own", 0); err != nil || v.Size != 32*mib {
		t.Errorf("all that the file has: %v, %v", v.Size, err)
	}
	c.Wait("the session is notified", time.Minute, func() (bool, string) {
		got := capacity(p)
		return got == 32*mib && slices.Contains(p.told, scsi.ASCCapacityChanged),
			fmt.Sprintf("the session sees %d bytes and was notified of %v", got, p.told)
	})

	if _, err := api.Post[api.LUN](ctx, a, api.PathLUNs, api.LUNCreate{Volume: "db", Target: iqn, LUN: 2,
		Size: 16 * mib, Replicas: 3, Node: "n1,n2,n3", Integrity: true, BlockSize: 512}); err != nil {
		t.Fatal(err)
	}
	whole := func(v *api.Volume) bool { return v.Health == api.HealthOK && len(v.ISR) == 3 }
	waitVolume(ctx, t, c, a, "db", "three replicas", whole)
	data := bytes.Repeat([]byte("growth.."), 64)
	cdb := func(op scsi.Opcode, lba uint64) scsi.CDB {
		b, err := scsi.Build(op, scsi.NoSA, scsi.Arg{ID: scsi.FLBA, Value: lba}, scsi.Arg{ID: scsi.FCount, Value: 1})
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	lun := func(p *path, b scsi.CDB, out, in []byte) {
		t.Helper()
		dir := scsi.DirOut
		if in != nil {
			dir = scsi.DirIn
		}
		c.Wait("a command at "+p.node.Name, 30*time.Second, func() (bool, string) {
			r, err := p.s.Exec(ctx, 2, b.Bytes(), dir, out, in)
			if err = errors.Join(err, r.Err()); err != nil {
				return false, err.Error()
			}
			return true, ""
		})
	}
	lun(p, cdb(scsi.OpWrite16, 100), data, nil)

	away := c.Node("n3")
	away.Kill()
	for _, size := range []int64{24 * mib, 32 * mib} {
		c.Wait("the volume grows without n3", 30*time.Second, func() (bool, string) {
			v, err := resize("db", size)
			return err == nil && v.Size == size, cluster.JSON(v)
		})
	}
	lun(p, cdb(scsi.OpWrite16, 32*mib/512-1), data, nil)
	away.Start()
	waitVolume(ctx, t, c, a, "db", "n3 has grown", whole)
	p.s.Cut() // the host has no path to n3
	if _, err := api.Post[api.Done](ctx, a, api.PathVolumes+"/db/handover", api.VolumeHandover{To: "n3"}); err != nil {
		t.Fatal(err)
	}
	q := newPath(t, c, away, "iqn.2026-11.test:growth", iqn)
	for _, lba := range []uint64{100, 32*mib/512 - 1} {
		got := make([]byte, 512)
		if lun(q, cdb(scsi.OpRead16, lba), nil, got); !bytes.Equal(got, data) {
			t.Errorf("block %d of the replica that was offline: %q…", lba, got[:16])
		}
	}
}
