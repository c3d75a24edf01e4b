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
)

// A volume of the cluster may lie on a logical volume. Its lock says so only while somebody serves it: clusterd also
// knows of those that are deleted and can be taken back.

// stored is a volume of the cluster on a logical volume.
type stored struct {
	api.Volume
	deleted *api.DeletedVolume // nil: it is there
}

// askTime is how long clusterd may take to answer.
const askTime = 10 * time.Second

// runDir is the folder of this host's clusterd.
func (r *run) runDir() string { return filepath.Dir(cmp.Or(r.Env("BLOCKHOUSE_SOCKET"), dlm.Socket)) }

// daemon does f with this host's clusterd. Where there is none nothing is done.
func (r *run) daemon(f func(ctx context.Context, c *api.Client) error) error {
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

// outside tells whether clusterd belongs to no cluster, and so has no volumes.
func outside(ctx context.Context, c *api.Client, err error) bool {
	if api.AsError(err).Code != api.CodeNoQuorum {
		return false
	}
	s, err := api.Get[api.Status](ctx, c, api.PathStatus)
	return err == nil && s.Health == api.HealthUninit
}

// storedOn finds the volume of the cluster that lies on a logical volume; nil: none does.
func (r *run) storedOn(g *groups.Group, v *meta.LV) (found *stored, err error) {
	err = r.daemon(func(ctx context.Context, c *api.Client) error {
		if !r.asked {
			there, err := api.Get[api.List[api.Volume]](ctx, c, api.PathVolumes)
			if err != nil && outside(ctx, c, err) {
				r.asked = true
				return nil
			}
			if err != nil {
				return err
			}
			gone, err := api.Get[api.List[api.DeletedVolume]](ctx, c, api.PathDeleted)
			if err != nil {
				return err
			}
			for _, x := range there.Items {
				r.stored = append(r.stored, stored{Volume: x})
			}
			for _, d := range gone.Items {
				v := api.Volume{Name: d.Name, UUID: d.UUID, Store: d.Store, LV: d.LV, Replicas: d.Replicas}
				r.stored = append(r.stored, stored{v, &d})
			}
			r.asked = true
		}

		for i := range r.stored {
			x := &r.stored[i]
			if x.LV != "" || g.Shared() {
				if x.LV == v.ID.String() {
					found = x
				}
				continue
			}
			u, err := storeurl.Parse(x.Store)
			if x.Store == "" || err != nil || u.Base().Group != g.Name || u.Base().Volume != v.Name {
				continue
			}
			if r.node == "" { // other hosts may have a group of this name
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

// spare returns an error if the cluster needs a logical volume, with what to do about that.
func (r *run) spare(g *groups.Group, v *meta.LV) error {
	x, err := r.storedOn(g, v)
	advice := func(removes, keeps string) string { // who does not remove a volume is not told to lose its data
		switch {
		case r.removes:
			return "\nnext: clusteradm " + removes
		case r.instead != "":
			return "\nnext: " + r.instead
		}
		return "\nnext: clusteradm " + keeps
	}
	switch {
	case err != nil:
		next := cmp.Or(api.AsError(err).Next, "clusteradm status")
		return fmt.Errorf("whether a LUN needs volume %s/%s is not known: %w\nnext: %s", g.Name, v.Name, err, next)
	case x == nil:
		return nil
	case x.deleted != nil:
		until := ""
		if !x.deleted.Until.IsZero() {
			until = " until " + x.deleted.Until.Format(time.RFC3339)
		}
		return fmt.Errorf("volume %s/%s has the data of the deleted volume %s, which can be taken back%s%s",
			g.Name, v.Name, x.Name, until, advice("volume delete --now "+x.UUID, "volume list --deleted"))
	case len(x.LUNs) == 0:
		return fmt.Errorf("volume %s/%s is in use: it has the data of volume %s of the cluster%s",
			g.Name, v.Name, x.Name, advice("volume delete --now "+x.Name, "volume show "+x.Name))
	}
	target, number := splitLUN(x.LUNs[0])
	return fmt.Errorf("volume %s/%s is in use: it has the data of volume %s, LUN %s of %s%s",
		g.Name, v.Name, x.Name, number, target, advice("lun delete "+target+" "+number, "volume show "+x.Name))
}

// splitLUN reads TARGET/NUMBER.
func splitLUN(lun string) (target, number string) {
	if i := strings.LastIndexByte(lun, '/'); i >= 0 {
		return lun[:i], lun[i+1:]
	}
	return lun, ""
}

// spareDisk returns an error if force would take a device from a logical volume that the cluster needs: it has data
// of the volume, or the last metadata of its group.
func (r *run) spareDisk(inv *groups.Inventory, p *groups.PV) error {
	device := p.Path
	if p.Group == nil && p.Twin != "" { // either may be the one that is served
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
		if err := r.spare(p.Group, v); err != nil {
			return fmt.Errorf("physical volume %s is left as it is: %w", device, err)
		}
	}
	return nil
}

// grow has the hosts of a LUN told that the logical volume under it is larger now.
func (r *run) grow(g *groups.Group, v *meta.LV) {
	x, err := r.storedOn(g, v)
	if err == nil && (x == nil || x.deleted != nil) {
		return
	}
	name := "NAME"
	if err == nil {
		name = x.Name
		err = r.daemon(func(ctx context.Context, c *api.Client) error {
			_, err := api.Post[api.Volume](ctx, c, api.PathVolumes+"/"+name+"/resize", api.VolumeResize{})
			return err
		})
	}
	if err != nil {
		r.warn("hosts do not see the new size yet: %v", err)
		r.errorf("next: clusteradm volume resize %s", name)
		return
	}
	r.printf("Volume %s of the cluster has grown with it.", name)
}
