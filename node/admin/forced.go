package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/status"
	"github.com/blockhouse-san/blockhouse/node/web"
)

// resumes is how long the copies that are left have to serve the volume: leases of before end.
const resumes = 8 * time.Second

func (m *Admin) plightOf(v *storage.Volume) (x status.Plight) {
	p := status.Picture{Leases: m.Table.Leases()}
	m.Cluster().Read(func(view machines.View) {
		p.Storage = view.Storage.Shared()
		x = status.PlightOf(&p, &v.Config)
	})
	return x
}

// goOn has the copies that run serve a volume again, on the word of an operator who gives those up
// that are dead, and by name those that cannot be opened. After a power cut of all machines the ones
// that are back wait for the one that is not. None of them is overruled: they find out which has the
// most. It tells what came of it, "" if they still wait, and gives the volume as it is then.
func (m *Admin) goOn(ctx context.Context, v *storage.Volume, node string, givenUp []string) (*storage.Volume, string, error) {
	p := m.plightOf(v)
	unnamed := slices.ContainsFunc(p.Shut, func(n string) bool { return !slices.Contains(givenUp, n) })
	switch {
	case !slices.Contains(p.Waiting, node) || len(p.Able) > 0 || unnamed || v.Unproven():
		return v, "", nil
	case len(p.Silent) > 0:
		return v, "", api.Errorf(api.CodeRefused, storage.NextReset(p.Silent[0]),
			"%s is in sync and not known to be dead: it may still serve volume %s", p.Silent[0], v.Name)
	case len(p.Waiting) == 1:
		return v, "", nil
	}

	nv, done := *v, "volume "+v.Name+" is served again, and nothing had to be given up"
	if lost := slices.Concat(p.Dead, p.Shut); len(lost) > 0 {
		primary := node
		if slices.Contains(p.Waiting, v.Config.Primary) {
			primary = v.Config.Primary
		}
		var err error
		nv, err = m.narrow(ctx, v, replica.GiveUp(&v.Config, primary, func(n string) bool { return slices.Contains(lost, n) }))
		if err != nil {
			return v, "", err
		}
		done = fmt.Sprintf("volume %s goes on with the copies on %s; what only %s had is lost",
			v.Name, strings.Join(p.Waiting, " and "), strings.Join(lost, " and "))
	}
	ctx, cancel := context.WithTimeout(ctx, resumes)
	defer cancel()
	if m.awaitVolume(ctx, v.Config.UUID, func(x *storage.Volume) bool {
		nv = x.Clone()
		return m.served(x.Config.UUID, x.Config.Primary)
	}) {
		return &nv, done, nil
	}
	return &nv, "", nil
}

// StandAlone takes the other members out of a volume's in-sync set, so that the copy on
// node can be made the truth, and gives the volume as it is then. That is safe where nobody
// serves it and nobody may begin to: every other in-sync copy is dead, waits or is shut. Where
// that is not so, or where node itself is out of sync, nothing is changed: a copy that may take
// over has every acknowledged write. A restored volume that waits for the truth is served by nobody.
func (m *Admin) StandAlone(ctx context.Context, v *storage.Volume, node string) *storage.Volume {
	p := m.plightOf(v)
	stuck := len(p.Able) == 0 && len(p.Silent) == 0
	if !stuck && !v.Unproven() || len(v.Config.ISR) == 1 || !v.Config.InSync(node) {
		return v
	}
	if nv, err := m.narrow(ctx, v, replica.Narrow(&v.Config, node, []string{node})); err == nil {
		return &nv
	}
	return v // the force itself says what is in the way
}

// narrow commits a configuration with fewer members in sync.
func (m *Admin) narrow(ctx context.Context, v *storage.Volume, n replica.Config) (storage.Volume, error) {
	res, err := m.Apply(ctx, storage.VolumeCAS{Request: uuid.NewString(), Epoch: v.Config.Epoch, Config: n, By: n.Primary})
	return web.Value[storage.Volume](res, err)
}

// heardTime is how long the copies of a volume that nobody serves have to say how they are.
const heardTime = 5 * time.Second

// refuseAwaited refuses to take an in-sync copy away for which the others may wait: it may have writes
// that they lack, and then only an operator who knows that may give it up. That nobody is known to
// wait proves nothing: a node that was admitted a moment ago has not said yet how its copy is.
func (m *Admin) refuseAwaited(ctx context.Context, v *storage.Volume, node string) error {
	heard, cancel := context.WithTimeout(ctx, heardTime)
	defer cancel()
	var spare bool
	var stuck error
	m.awaitVolume(heard, v.Config.UUID, func(now *storage.Volume) bool {
		if spare = m.spare(now, node); !spare {
			stuck = m.refuseStuck(ctx, now)
		}
		return spare || stuck != nil
	})
	if err := cmp.Or(ctx.Err(), stuck); err != nil || spare {
		return err
	}
	return api.Errorf(api.CodeRefused, "clusteradm volume status "+v.Name,
		"volume %s is not served, and its copy on %s may have writes that the others lack: it stays", v.Name, node)
}

// spare tells whether it is known that no copy waits for the one on node to come back.
func (m *Admin) spare(v *storage.Volume, node string) bool {
	c := &v.Config
	if v.State != storage.Ready || !c.InSync(node) || len(c.ISR) == 1 {
		return true // the record itself keeps the last one
	}
	x := m.plightOf(v)
	if x.Stuck() {
		return slices.Contains(x.Waiting, node)
	}
	return slices.Contains(x.Able, c.Primary) && m.served(c.UUID, c.Primary)
}

// refuseStuck refuses to move or to take apart a volume that nobody serves, because its in-sync copies
// wait for each other or for some that are away. It names what leads out.
func (m *Admin) refuseStuck(ctx context.Context, v *storage.Volume) error {
	if x := m.plightOf(v); !x.Stuck() {
		return nil
	}
	p := m.Picture(ctx)
	act, cmd := status.WayOut(&p, &v.Config, v.Name)
	if act == "" {
		return nil // somebody can take it over meanwhile
	}
	return api.Errorf(api.CodeRefused, cmd,
		"volume %s is not served: its copies wait for each other, or for one that may have more. What helps: %s", v.Name, act)
}
