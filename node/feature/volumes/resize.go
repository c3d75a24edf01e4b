package volumes

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/nbd"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/clvm/lvmap"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/allowance"
)

func (m *Editor) volumeResize(ctx context.Context, who api.Principal, v *storage.Volume,
	q api.VolumeResize) (api.Volume, error) {
	if err := v.CheckNotHidden("resize volume"); err != nil { // before the replicas reserve space
		return api.Volume{}, err
	}
	if err := m.checkResize(ctx, v, &q.Size); err != nil {
		return api.Volume{}, err
	}
	if err := allowance.AdmitGrowth(ctx, &m.Deps, v.Owner, "resize volume "+v.Name, q.Size-v.Provisioned()); err != nil {
		return api.Volume{}, err
	}
	// The replicas allocate the new space first, so that a refusal leaves the volume as it was.
	reserves := v.IsReserved() && q.Size != v.Reserve.Bytes
	if reserves {
		if err := m.reserve(ctx, v.Config.UUID, q.Size); err != nil {
			return api.Volume{}, err
		}
	}
	if _, err := m.Apply(ctx, storage.VolumeResize{UUID: v.Config.UUID, Size: q.Size}); err != nil {
		if reserves {
			_ = m.reserve(ctx, v.Config.UUID, v.Reserve.Bytes) // otherwise the next resize frees the space
		}
		return api.Volume{}, err
	}

	var now storage.Volume
	there := m.catalog.AwaitVolume(ctx, v.Config.UUID, func(x *storage.Volume) bool {
		now = *x
		return x.Config.Size >= q.Size || x.Config.Want != q.Size
	})
	switch {
	case !there:
		return api.Volume{}, api.Errorf(api.CodeTimeout,
			fmt.Sprintf("%s; to cancel the resize, run %s",
				advice.Run("volume status %s", v.Name), advice.Run("volume resize %s --size %d", v.Name, v.Config.Size)),
			"volume %s is being resized to %s, but not all in-sync replicas have grown yet", v.Name, status.Bytes(q.Size))
	case now.Config.Size < q.Size:
		return api.Volume{}, api.Errorf(api.CodeConflict, advice.Run("volume status %s", v.Name),
			"resize volume %s: a concurrent request set a different size", v.Name)
	}
	m.Settle(ctx, now.Changed) // the new size must be visible when the client gets the response
	if now.Config.Size != v.Config.Size {
		m.Event("volume.resized", fmt.Sprintf("volume %s was resized to %d bytes from %d bytes", v.Name, q.Size,
			v.Config.Size), map[string]any{"volume": v.Name, "size": q.Size})
	}
	a, err := showVolume(m.View(ctx), who, v.Config.UUID)
	a.Warning = m.catalog.thinWarning(&a, v.Config.Size)
	return a, err
}

// checkResize returns an error if the volume's backing stores cannot have the requested size. If
// *size is 0 and the volume is on a user-specified backing store, it sets *size to the size of that
// store.
func (m *Editor) checkResize(ctx context.Context, v *storage.Volume, size *int64) error {
	if *size == 0 && v.Store == "" {
		return api.Errorf(api.CodeUsage, advice.Run("volume resize %s --size SIZE", v.Name), "volume resize: --size is missing")
	}
	if err := checkSize(*size); err != nil && *size != 0 {
		return err
	}
	*size = roundUp(*size, v.Config.BlockSize)
	if v.Store == "" {
		switch {
		case *size < v.Config.Size:
			return api.Errorf(api.CodeRefused,
				fmt.Sprintf("%s, then copy the data that you need", advice.Run("volume create %s-new --size %d", v.Name, *size)),
				"cannot shrink volume %s, because hosts may already use all of its %s. Unless its space is "+
					"reserved, only written data takes up disk space", v.Name, status.Bytes(v.Config.Size)).
				WithReason(api.ReasonMismatch)
		case *size == v.Config.Size:
			return nil
		}
		spots, _ := m.Lead.StorageNodes()
		return placement.TooLarge(spots, v.Config.Members(), *size)
	}

	got, err := m.stores.probeOn(ctx, v.Config.Primary,
		StoreProbe{Store: v.Store, BlockSize: v.Config.BlockSize, Look: true})
	if err != nil {
		return err
	}
	has := got.Size - got.Size%int64(v.Config.BlockSize)
	switch {
	case *size == 0:
		*size = has
	case *size > has:
		return api.Errorf(api.CodeRefused, "grow the backing store, then repeat the command",
			"backing store %s has only %s (%d bytes), which is less than the %s requested for volume %s", v.Store,
			status.Bytes(has), has, status.Bytes(*size), v.Name).
			WithReason(api.ReasonTooLarge)
	}
	return nil
}

// storeSize returns the size of a backing store that may be in use. It takes no lock and writes
// nothing. recorded is the value of lvmap.Here.Recorded.
func storeSize(ctx context.Context, u *storeurl.URL, blockSize int, recorded string) (int64, error) {
	switch u.Scheme {
	case storeurl.File, storeurl.Block:
		f, err := os.Open(u.Path)
		if err != nil {
			return 0, api.Errorf(api.CodeRefused, "make the backing store available again", "read the size of %s: %v", u, err)
		}
		defer f.Close()
		size, err := f.Seek(0, io.SeekEnd)
		if err != nil {
			return 0, api.Errorf(api.CodeRefused, "", "read the size of %s: %v", u, err)
		}
		return size, nil
	case storeurl.LVM:
		s, err := lvmap.Here{Recorded: recorded}.Look(ctx, u.Group, u.Volume)
		if err = cmp.Or(err, s.Lacks); err != nil {
			return 0, api.Errorf(api.CodeRefused, "clusteradm lv list", "read the size of %s: %v", u, err)
		}
		if blockSize < 4096 && s.SmallSectors > 0 {
			return s.SmallSectors, nil
		}
		return s.Size, nil
	case storeurl.NBD, storeurl.NBDUnix:
		o := nbd.Options{Network: "tcp", Addr: u.Addr, Export: u.Export, BlockSize: blockSize, ReadOnly: true}
		if u.Scheme == storeurl.NBDUnix {
			o.Network, o.Addr = "unix", u.Path
		}
		d, err := nbd.Open(ctx, o)
		if err != nil {
			return 0, api.Errorf(api.CodeUnreachable,
				"configure the NBD server to accept two connections (qemu-nbd --shared=2)", "read the size of %s: %v", u, err)
		}
		return d.Info().Size, d.Close()
	}
	return 0, api.Errorf(api.CodeRefused, "", "backing store %s cannot be resized", u)
}

// ResizeVolume grows a volume to size bytes, and returns the warning for the caller.
func (m *Editor) ResizeVolume(ctx context.Context, who api.Principal, v *storage.Volume,
	size int64) (warning string, err error) {
	shown, err := m.volumeResize(ctx, who, v, api.VolumeResize{Size: size})
	return shown.Warning, err
}
