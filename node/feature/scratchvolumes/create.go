package scratchvolumes

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/scratch"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/core/wildcard"
)

// firstTID is the lowest number of a scratch target. Scripts for tgtadm count on the low numbers.
const firstTID = 9001

func validate(q *api.ScratchCreate) error {
	switch parsed, err := uuid.Parse(q.UUID); {
	case err != nil || parsed.String() != q.UUID:
		return api.Errorf(api.CodeUsage, "", "invalid uuid %q: must be a new UUID in lowercase", q.UUID)
	case q.Purpose != api.ScratchCheck && q.Purpose != api.ScratchDrill:
		return api.Errorf(api.CodeUsage, "", "invalid purpose %q: must be check or drill", q.Purpose)
	case q.Size <= 0 || q.Size > api.MaxScratchSize:
		return api.Errorf(api.CodeUsage, "", "invalid size %d: must be between 1 byte and %s", q.Size, status.Bytes(api.MaxScratchSize))
	case q.Replicas < 0:
		return api.Errorf(api.CodeUsage, "", "invalid number of replicas %d: must be 1 to %d", q.Replicas, status.MaxReplicas)
	}
	return nil
}

func (f *scratchVolumes) create(ctx context.Context, who api.Principal, q api.ScratchCreate) (api.Scratch, error) {
	if err := validate(&q); err != nil {
		return api.Scratch{}, err
	}
	unlock, err := f.creating.Lock(ctx)
	if err != nil {
		return api.Scratch{}, err
	}
	defer unlock()
	id, s := scratch.ID{Purpose: q.Purpose, UUID: q.UUID}, f.Storage()
	if existing, ok := scratch.OfVolume(s.Volumes[id.UUID]); (!ok || existing != id) &&
		(s.Volumes[id.UUID] != nil || s.Deleted[id.UUID] != nil || s.Gone[id.UUID] != nil) {
		return api.Scratch{}, api.Errorf(api.CodeExists, "", "create scratch volume: UUID %s is or was in use", id.UUID)
	}
	defaults, _ := policy.Defaults.Get(f.Host) // cluster defaults reports a malformed value
	view := f.View(ctx)
	usable := slices.DeleteFunc(view.Members.Storage(), func(n string) bool { return !view.RunsStorage(n) || !view.Drained[n].IsZero() })
	replicas := cmp.Or(q.Replicas, len(q.Nodes), max(1, min(cmp.Or(defaults.Replicas, status.MaxReplicas), len(usable))))

	f.touch(id.UUID)
	iqn, err := f.createTarget(ctx, id, view.Members.Name)
	if err != nil {
		return api.Scratch{}, err
	}
	v, err := f.creator.CreateScratchVolume(ctx, who, id.UUID, storage.LUN{Target: iqn, Number: scratch.LUN},
		api.VolumeCreate{Name: id.Name(), Size: q.Size, Replicas: replicas, Node: strings.Join(q.Nodes, ","),
			RequestID: id.Request(), Labels: &api.Labels{api.LabelScratch: string(id.Purpose)}},
		func(nodes []string) error { return checkSpace(f.Storage(), f.Table.Leases(), nodes, q.Size) })
	if err != nil {
		_ = f.deleteEmptyTarget(ctx, id.UUID) // otherwise the target expires
		return api.Scratch{}, err
	}
	f.Settle(ctx, f.Cluster().Index())
	f.touch(id.UUID)

	out := api.Scratch{APIVersion: api.Version, UUID: id.UUID, Name: v.Name, Purpose: id.Purpose, Size: v.Config.Size,
		Primary: v.Config.Primary, Replicas: v.Config.Members(), Target: iqn, LUN: scratch.LUN, Initiator: id.Initiator()}
	f.Cluster().Read(func(v machines.View) { out.Portals = portals(v) })
	return out, nil
}

// portals returns the portals of all storage nodes. Like a host with multipath, a client needs a path on each of the
// cluster's networks.
func portals(v machines.View) (out []api.ScratchPortal) {
	for _, r := range v.Members.State().List() {
		if !r.Roles.Storage || r.Status == members.Left {
			continue
		}
		addresses := r.LoginAddresses()
		for _, p := range wildcard.OnSecondNetwork(v, &r) {
			if !slices.Contains(addresses, p.String()) {
				addresses = append(addresses, p.String())
			}
		}
		for _, address := range addresses {
			out = append(out, api.ScratchPortal{Node: r.Name, Address: address})
		}
	}
	return out
}

// createTarget creates the target of a scratch volume, unless it exists, and returns its name. The names are
// reused, because the cluster state remembers the LUN numbers of every target that it ever had.
func (f *scratchVolumes) createTarget(ctx context.Context, id scratch.ID, cluster string) (string, error) {
	s := f.Storage()
	if t := id.Target(s); t != nil {
		return t.IQN, nil
	}
	targets := s.ListTargets()
	for tid := firstTID; ; tid++ {
		iqn, err := storage.CanonicalName(fmt.Sprintf("%s:%s.scratch-%d", f.Config.ISCSI.IQNPrefix, cluster, tid))
		if err != nil {
			return "", fmt.Errorf("create the target of a scratch volume: %w", err)
		}
		if !slices.ContainsFunc(targets, func(t storage.Target) bool { return t.TID == tid || t.IQN == iqn }) {
			_, err := f.Apply(ctx, storage.TargetCreate{Request: id.Request(), IQN: iqn, TID: tid,
				ACL: storage.ACL{Initiators: []string{id.Initiator()}}})
			return iqn, err
		}
	}
}

// checkSpace returns an error if one of the nodes would begin to erase deleted volumes or to evict snapshots
// once a new volume of size bytes and the other scratch volumes are fully written. It does not matter whether
// the node has any now, because a drill may last for days.
func checkSpace(s *storage.State, leases map[string]lease.Seen, nodes []string, size int64) error {
	for _, node := range nodes {
		room := leases[node].Room
		if room.Volumes.Size == 0 {
			return api.Errorf(api.CodeRefused, advice.Run("node show %s", node),
				"create scratch volume: %s has not reported its free space", node)
		}
		room.Volumes.Free -= size
		for id, v := range s.Volumes {
			if scratch.Is(v) && slices.Contains(v.Config.Members(), node) {
				unwritten := v.Config.Size
				if r := leases[node].Report(id); r != nil {
					unwritten = max(0, unwritten-r.Allocated)
				}
				room.Volumes.Free -= unwritten
			}
		}
		if leader.IsLowOnSpace(room) || file.Spare(room.Volumes.Free, room.Volumes.Size) < 0 {
			return api.Errorf(api.CodeRefused, "clusteradm node capacity",
				"create scratch volume: %s more would leave so little space on %s that the node could erase deleted volumes "+
					"or evict snapshots", status.Bytes(size), node)
		}
	}
	return nil
}
