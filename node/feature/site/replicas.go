package site

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/feature/volumerecovery"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// The machines of the new cluster may have the data disks of the lost one. A replica on such a disk is used instead
// of a backup if it is at least as new (SAFETY §13.3).

// clockTolerance is how far the clock of a replica's node may have been behind that of the lost leader.
const clockTolerance = time.Minute

// findReplica decides whether a volume is recovered from the replicas that it has left on this cluster's nodes.
func (p *planner) findReplica(v *lostVolume) {
	i := slices.IndexFunc(p.replicas, func(l volumerecovery.Lost) bool {
		label := &l.Newest.Label
		replaced := label.State != nil && label.State.Replaced != nil
		return cmp.Or(label.Identity.UUID, l.UUID) == v.record.IdentityUUID() && !replaced && l.Newest.HasData()
	})
	if i < 0 || v.State != api.SitePending {
		return
	}
	l := &p.replicas[i]
	verdict := recovery.Choose(nil, l.Seen)
	switch {
	case !p.request.At.IsZero():
		p.passOver(v, "the recovery is bounded by --at")
	case l.UUID != v.record.Config.UUID:
		p.passOver(v, "it was restored in place after the save")
	case l.Newest.Label.Encrypted:
		p.passOver(v, "it is encrypted with a key of the lost cluster")
	case verdict.Best == "" || verdict.Discarded || verdict.Forked || verdict.Epoch < v.record.Config.Epoch:
		p.passOver(v, "it may have been out of sync")
	case len(v.usable) > 0 && l.Seen[verdict.Best].Written.Add(clockTolerance).Before(v.usable[0].Time):
		p.passOver(v, "it is older than the backup")
	default:
		v.replica, v.grouped = verdict.Best, true
	}
}

// passOver reports that the replicas of a volume are not used.
func (p *planner) passOver(v *lostVolume, why string) {
	v.replica, v.grouped = "", false
	p.Warnings = append(p.Warnings, "volume "+v.Name+" also has replica files on this cluster's nodes, which are not used because "+why+
		"; they stay as a spare copy, which "+recovery.ListCommand(v.Name)+" lists")
}

// alignReplicas gives up the replicas of volumes that must show the same moment as a volume that has only backups.
func (p *planner) alignReplicas(all []*lostVolume) {
	var sets [][]string
	for _, s := range p.lost.services.List() {
		sets = append(sets, s.Volumes())
	}
	for _, v := range all {
		if len(v.usable) > 0 && v.usable[0].Group != nil {
			sets = append(sets, v.usable[0].Group.Volumes)
		}
	}
	for changed := !p.request.Newest; changed; { // the sets may overlap
		changed = false
		for _, names := range sets {
			set := slices.DeleteFunc(slices.Clone(all), func(v *lostVolume) bool {
				return v.State != api.SitePending || len(v.usable) == 0 ||
					!slices.ContainsFunc(names, func(name string) bool { return p.volumeKey(name) == v.key() })
			})
			i := slices.IndexFunc(set, func(v *lostVolume) bool { return v.replica == "" })
			for _, v := range set {
				if i >= 0 && v.replica != "" {
					p.passOver(v, "the volume must match the backup of "+set[i].Name+" (see --newest)")
					changed = true
				}
			}
		}
	}
}

// adopt recovers the volume from its replica files. The confirmation of the plan covers the promotion.
func (a *volumeAction) adopt(ctx context.Context, r *run, x *item) error {
	id := a.Record.Config.UUID
	if _, err := call(ctx, r, api.RouteAdoptVolume,
		api.Named[api.VolumeAdopt]{Name: id, Body: api.VolumeAdopt{As: x.Name, RequestID: r.requestID(x)}}); err != nil {
		return err
	}
	v := r.Storage().Volumes[id]
	if v == nil || !v.Unproven() {
		return nil
	}
	_, err := call(ctx, r, api.RouteForcePromote, api.Named[api.VolumeForce]{Name: id, Body: api.VolumeForce{Node: a.Replica,
		Confirm: v.Name, Operator: "the recovery of cluster " + r.record.Cluster, Reason: "the other nodes were lost with the site",
		GiveUp: strings.Join(v.Config.Members(), ",")}})
	if now := r.Storage().Volumes[id]; now != nil && !now.Unproven() { // the leader may have found the newest replica meanwhile
		return nil
	}
	return err
}
