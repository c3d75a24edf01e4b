package lvm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
)

// A logical volume may be the backing store of a cluster volume. The logical volume's lock shows
// that only while a node serves it. The commands therefore query clusterd, which also knows the
// deleted volumes that can still be undeleted.

// clusterVolume is a cluster volume that may be backed by a logical volume.
type clusterVolume struct {
	api.Volume
	deleted *api.DeletedVolume // nil unless the volume is deleted
}

// askTime is the timeout for requests to clusterd.
const askTime = 10 * time.Second

// runDir returns the run directory of this host's clusterd.
func (r *run) runDir() string { return filepath.Dir(cmp.Or(r.Env("BLOCKHOUSE_SOCKET"), dlm.Socket)) }

// withDaemon calls f with a client for this host's clusterd. If clusterd's socket does not exist,
// it does nothing.
func (r *run) withDaemon(f func(ctx context.Context, c *api.Client) error) error {
	socket := filepath.Join(r.runDir(), "clusterd.sock")
	if _, err := os.Stat(socket); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	ctx, cancel := context.WithTimeout(r.ctx, askTime)
	defer cancel()
	c := api.Dial(socket)
	defer c.Close()
	return f(ctx, c)
}

// notInCluster reports whether err means that clusterd is not part of any cluster, and therefore
// has no volumes.
func notInCluster(ctx context.Context, c *api.Client, err error) bool {
	if api.AsError(err).Code != api.CodeNoQuorum {
		return false
	}
	s, err := api.Call(ctx, c, api.RouteGetStatus, api.None{})
	return err == nil && s.Health == api.HealthUninit
}

// clusterVolumeOn returns the cluster volume that a logical volume backs, or nil if there is none.
func (r *run) clusterVolumeOn(g *groups.Group, v *meta.LV) (found *clusterVolume, err error) {
	err = r.withDaemon(func(ctx context.Context, c *api.Client) error {
		if !r.volumesFetched {
			there, err := api.Call(ctx, c, api.RouteListVolumes, api.VolumeQuery{})
			if err != nil && notInCluster(ctx, c, err) {
				r.volumesFetched = true
				return nil
			}
			if err != nil {
				return err
			}
			gone, err := api.Call(ctx, c, api.RouteListDeletedVolumes, api.None{})
			if err != nil {
				return err
			}
			for _, x := range there.Items {
				r.clusterVolumes = append(r.clusterVolumes, clusterVolume{Volume: x})
			}
			for _, d := range gone.Items {
				v := api.Volume{Name: d.Name, UUID: d.UUID, Store: d.Store, LV: d.LV, Replicas: d.Replicas}
				r.clusterVolumes = append(r.clusterVolumes, clusterVolume{v, &d})
			}
			r.volumesFetched = true
		}

		for i := range r.clusterVolumes {
			x := &r.clusterVolumes[i]
			if x.LV != "" || g.Shared() {
				if x.LV == v.ID.String() {
					found = x
				}
				continue
			}
			u, err := storeurl.Parse(x.Store)
			if x.Store == "" || err != nil || !r.mayBack(x, u.Base().Group, u.Base().Volume, g, v) {
				continue
			}
			if r.node == "" { // other hosts may have a group with the same name
				s, err := api.HostStatus(ctx, c)
				if err != nil {
					return err
				}
				r.node = s.Node
			}
			if slices.Contains(x.Replicas, r.node) {
				found = x
			}
		}
		return nil
	})
	return found, err
}

// mayBack reports whether a logical volume of a local group backs a cluster volume, provided that
// the cluster volume is on this node. group and name are those in the cluster volume's URL.
func (r *run) mayBack(x *clusterVolume, group, name string, g *groups.Group, v *meta.LV) bool {
	recorded, _ := volumedir.RecordedLV(volumedir.Link(r.runDir()), x.UUID) // without the UUID, the names decide
	if recorded == "" {
		return group == g.Name && name == v.Name
	}
	// Another group is either the renamed original, or was imported from a copy of the disks. It
	// is certainly a copy only while the original is being served.
	served := x.Health == api.HealthOK || x.Health == api.HealthDegraded
	return recorded == v.ID.String() && (group == g.Name || !served)
}

// checkNotBackingStore returns an error, with a hint for the next step, if the cluster needs a
// logical volume.
func (r *run) checkNotBackingStore(g *groups.Group, v *meta.LV) error {
	x, err := r.clusterVolumeOn(g, v)
	// Suggest deleting data only if the command itself would remove the volume.
	next := func(removes, keeps string) string {
		switch {
		case r.removes:
			return "\nnext: " + removes
		case r.inUseHint != "":
			return "\nnext: " + r.inUseHint
		}
		return "\nnext: " + keeps
	}
	switch {
	case err != nil:
		next := cmp.Or(api.AsError(err).Next, "clusteradm status")
		return fmt.Errorf("cannot determine whether logical volume %s/%s backs a LUN: %w\nnext: %s",
			g.Name, v.Name, err, next)
	case x == nil:
		return nil
	case x.deleted != nil:
		until := ""
		if !x.deleted.Until.IsZero() {
			until = " until " + x.deleted.Until.Format(time.RFC3339)
		}
		return fmt.Errorf("logical volume %s/%s holds the data of the deleted volume %s, which can still be undeleted%s%s",
			g.Name, v.Name, x.Name, until, next(advice.Run("volume delete --now %s", x.UUID), "clusteradm volume list --deleted"))
	case len(x.LUNs) == 0:
		return fmt.Errorf("logical volume %s/%s is in use: it is the backing store of cluster volume %s%s",
			g.Name, v.Name, x.Name, next(advice.Run("volume delete --now %s", x.Name), advice.Run("volume show %s", x.Name)))
	}
	target, number := splitLUN(x.LUNs[0])
	return fmt.Errorf("logical volume %s/%s is in use: it is the backing store of volume %s, LUN %s of %s%s",
		g.Name, v.Name, x.Name, number, target,
		next(advice.Run("lun delete %s %s", target, number), advice.Run("volume show %s", x.Name)))
}

// splitLUN parses TARGET/NUMBER.
func splitLUN(lun string) (target, number string) {
	if i := strings.LastIndexByte(lun, '/'); i >= 0 {
		return lun[:i], lun[i+1:]
	}
	return lun, ""
}

// checkDiskNotBackingStore returns an error if a forced command would take a device from a logical
// volume that the cluster needs. That is the case if the device holds data of the volume, or the
// last metadata copy of its group.
func (r *run) checkDiskNotBackingStore(inv *groups.Inventory, p *groups.PV) error {
	device := p.Path
	if p.Group == nil && p.Twin != "" { // either duplicate may be the one that is served
		p = inv.PV(p.Twin)
	}
	if p == nil || p.Group == nil {
		return nil
	}
	last := true
	for _, c := range p.Group.Copies {
		last = last && (c.PV == p.Label.ID || c.Text == nil)
	}
	on := func(s meta.Segment) bool {
		return slices.ContainsFunc(s.Stripes, func(a meta.Stripe) bool { return a.On == p.Member.Key })
	}
	for _, v := range p.Group.LVs {
		if !last && !slices.ContainsFunc(v.Segments, on) {
			continue
		}
		if err := r.checkNotBackingStore(p.Group, v); err != nil {
			return fmt.Errorf("physical volume %s was not changed: %w", device, err)
		}
	}
	return nil
}

// growClusterVolume resizes the cluster volume that an extended logical volume backs, so that the
// hosts of its LUN are notified of the new size.
func (r *run) growClusterVolume(g *groups.Group, v *meta.LV) {
	x, err := r.clusterVolumeOn(g, v)
	if err == nil && (x == nil || x.deleted != nil) {
		return
	}
	name := "NAME"
	if err == nil {
		name = x.Name
		err = r.withDaemon(func(ctx context.Context, c *api.Client) error {
			_, err := api.Call(ctx, c, api.RouteResizeVolume, api.Named[api.VolumeResize]{Name: name, Body: api.VolumeResize{}})
			return err
		})
	}
	if err != nil {
		r.warn("hosts do not see the new size yet: %v", err)
		r.errorf("next: %s", advice.Run("volume resize %s", name))
		return
	}
	r.printf("Cluster volume %s was resized to match.", name)
}
