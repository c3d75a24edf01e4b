package site

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// volumeAction restores a volume from the backup that its item names.
type volumeAction struct {
	Record   storage.Volume `json:"record"`
	Replicas int            `json:"replicas"`
	// Replica is the node with the newest replica if the volume is adopted instead, or is empty.
	Replica string `json:"replica,omitempty"`
	// Near is the key of the volume behind the same floating address whose nodes this one follows, or is empty.
	Near string `json:"near,omitempty"`
}

// lostVolume is a volume of the lost cluster while its backup is being chosen.
type lostVolume struct {
	item
	record *storage.Volume
	// backups has all backups of the volume, and usable has those without known damage, newest first.
	backups, usable []*repo.Entry
	// foreign is the newest usable backup that another cluster has written of the volume, or nil.
	foreign *repo.Entry
	// chosen is the backup to restore, or the one that an earlier run has restored. It may be nil.
	chosen *repo.Entry
	// replica is the node whose replica is used instead of a backup, or is empty.
	replica string
	// grouped is set once the volume belongs to a set that must show one moment.
	grouped bool
}

// isLive reports whether users of the lost cluster could use a volume. The previous version of a share
// only presents a snapshot, and the cluster creates and deletes such volumes automatically.
func isLive(v *storage.Volume) bool {
	return v != nil && v.State != storage.Removing && !status.IsInternal(v)
}

// volumeKey returns the key of the item of a lost volume that is given by name or UUID.
func (p *planner) volumeKey(volume string) string {
	if v := p.lost.storage.FindVolume(volume); v != nil {
		volume = v.Name
	}
	return keyOf(kindVolume, volume)
}

func (p *planner) checkUsedVolumes() error {
	for _, name := range p.request.UseVolumes {
		switch v := p.here.storage.VolumeByName(name); {
		case !isLive(p.lost.storage.VolumeByName(name)):
			return api.Errorf(api.CodeNotFound, helpCommand, "volume %.80q not found in the lost cluster", name)
		case !isLive(v):
			return status.VolumeNotFound(name)
		case v.Loading != nil:
			return api.Errorf(api.CodeConflict, advice.Run("volume show %s", name), "volume %s has not been filled yet", name)
		}
	}
	return nil
}

func (p *planner) addVolumes() {
	var all []*lostVolume
	byIdentity := map[string]*lostVolume{}
	for _, v := range p.lost.storage.ListVolumes() {
		if isLive(&v) {
			x := &lostVolume{item: newItem(kindVolume, v.Name), record: &v}
			all, byIdentity[v.IdentityUUID()] = append(all, x), x
		}
	}
	var later []*repo.Entry
	var earlier []string // the names of volumes that were gone when the configuration was saved
	for _, e := range newestFirst(p.catalog, p.now) {
		switch v := byIdentity[e.Volume.IdentityUUID()]; {
		case e.Cluster != p.ClusterUUID:
			if v != nil && e.Damage == nil {
				v.foreign = cmp.Or(v.foreign, e)
			}
		case v != nil:
			v.backups = append(v.backups, e)
			if e.Damage == nil {
				v.usable = append(v.usable, e)
			}
		case e.Damage == nil && e.Time.After(p.Saved):
			later = append(later, e)
		case e.Damage == nil && p.lost.storage.VolumeByName(e.Volume.Name) == nil && !slices.Contains(earlier, e.Volume.Name):
			earlier = append(earlier, e.Volume.Name)
		}
	}
	for _, v := range all {
		p.demotePredecessors(v)
		p.findExisting(v)
		p.checkNewerBackup(v)
		p.findReplica(v)
	}
	if len(earlier) > 0 {
		p.Warnings = append(p.Warnings, "these volumes have backups, but were deleted or renamed before the save: "+abridge(earlier)+
			"; to return to an earlier time, add --at")
	}
	p.alignReplicas(all)
	p.chooseMoments(all)
	// The volume with the most replicas comes first, so that its nodes suffice for the rest of its group.
	slices.SortStableFunc(all, func(a, b *lostVolume) int { return b.record.IntendedReplicas() - a.record.IntendedReplicas() })
	groups, anchors := p.lost.storage.Groups(), map[int]string{}
	groupOf := func(v *lostVolume) int {
		return slices.IndexFunc(groups, func(g storage.Group) bool { return slices.Contains(g.Volumes, v.record.Config.UUID) })
	}
	for _, v := range all { // a volume that exists already has its nodes, so the others must follow it
		if g := groupOf(v); g >= 0 && v.State == api.SiteDone {
			anchors[g] = cmp.Or(anchors[g], v.key())
		}
	}
	for _, v := range all {
		a := p.describe(v)
		p.warnOfNamesake(v, later)
		if g := groupOf(v); g >= 0 && v.State == api.SitePending {
			a.Near, anchors[g] = anchors[g], cmp.Or(anchors[g], v.key())
		}
		p.add(v.item, action{Volume: a})
	}
	for _, e := range later {
		if p.states[keyOf(kindVolume, e.Volume.Name)] == "" {
			p.leaveOut(kindVolume, e.Volume.Name, "it has a backup, but is newer than the saved configuration",
				advice.Run("backup restore %s %s %s", p.Repository, e.ID, e.Volume.Name))
		}
	}
	if n := len(slices.DeleteFunc(slices.Clone(p.catalog), func(e repo.Entry) bool { return e.Cluster != "" || e.Damage == nil })); n > 0 {
		p.Warnings = append(p.Warnings, fmt.Sprintf("backups whose manifest cannot be read, and that may be newer than the chosen ones: %d", n))
	}
}

// findExisting decides the state of a volume that this cluster already has, or whose name it uses.
func (p *planner) findExisting(v *lostVolume) {
	old, named := p.earlier[v.key()], p.here.storage.VolumeByName(v.Name)
	same := p.here.storage.VolumeByIdentity(v.record.IdentityUUID())
	if old != nil {
		if id := old.volumeIn(p.here.storage); id != old.Volume {
			old = new(*old)
			old.Volume, old.Backup, old.Detail = id, "", "it was restored in place after its recovery"
		}
	}
	switch {
	case slices.Contains(p.request.UseVolumes, v.Name):
		v.recoveredAs(named)
		v.Detail = "the existing volume is used instead of a backup"
	case old != nil && same == nil && p.here.storage.Deleted[old.Volume] != nil:
		v.item = *old
		v.State, v.Why = api.SiteLeftOut, "it was deleted after its recovery, and may have newer data than its backup"
		v.Next = recovery.Command(v.Name, old.Volume) + "; or, to restore the backup again, run " +
			advice.Run("volume delete --now %s", old.Volume) + " and " + repeatCommand
	case old != nil && isLive(p.here.storage.Volumes[old.Volume]):
		v.item = *old
		if old.State == api.SiteFailed && old.Backup != "" && old.Repository != p.Repository {
			return // only its own repository shows whether the volume is still outdated
		}
		v.State, v.Why, v.Next = api.SiteDone, "", ""
		if i := slices.IndexFunc(v.backups, func(e *repo.Entry) bool { return e.ID == old.Backup }); i >= 0 {
			v.chosen = v.backups[i]
		}
	case isLive(same) && same.Loading == nil && len(v.usable) > 0:
		keep := "add --use-volume " + advice.Quote(v.Name)
		if same.Name != v.Name {
			keep = "rename it to " + v.Name + " and " + keep
		}
		v.fail("volume "+same.Name+" already has its identity, but may have other data, such as that of a drill",
			"delete that volume with --now to get the backup of "+when(v.usable[0].Time)+", or "+keep+" to keep it; then "+repeatCommand)
	case isLive(same) && same.Loading == nil:
		v.recoveredAs(same)
		v.Detail = "volume " + same.Name + " already has its identity"
	case same != nil && same.Loading != nil:
		v.fail("another job is still restoring the volume", "wait until clusteradm backup job list shows its end, and "+repeatCommand)
	case named != nil && len(v.usable) > 0:
		v.fail("this cluster already has another volume with this name",
			"rename that volume or add --use-volume "+advice.Quote(v.Name)+", and "+repeatCommand)
	}
}

// chooseMoments chooses one moment for the volumes of each service, and for volumes whose newest backups
// were taken together (SAFETY §13.3).
func (p *planner) chooseMoments(all []*lostVolume) {
	if p.request.Newest {
		return
	}
	members := func(volumes []string) (set []*lostVolume) {
		for _, name := range volumes {
			record := p.lost.storage.FindVolume(name)
			for _, v := range all {
				if record != nil && v.Name == record.Name && !v.grouped && !slices.Contains(set, v) &&
					(v.State == api.SiteDone || v.State == api.SitePending && len(v.usable) > 0) {
					set = append(set, v)
				}
			}
		}
		return set
	}
	for _, s := range p.lost.services.List() {
		p.alignMoments(members(s.Volumes()), "service "+s.Name)
	}
	for _, v := range all {
		if v.grouped || len(v.usable) == 0 || v.usable[0].Group == nil {
			continue
		}
		// A member with a newer backup has left the group, and must not be taken back to the group's moment.
		newest := v.usable[0]
		set := members(newest.Group.Volumes)
		if !slices.ContainsFunc(set, func(o *lostVolume) bool {
			return o.State == api.SitePending && o.usable[0].Time.After(newest.Time) && backupIn(o.usable[:1], newest.Group) == nil
		}) {
			p.alignMoments(set, "its snapshot group")
		}
	}
}

// backupIn returns the backup that belongs to a group, or nil.
func backupIn(backups []*repo.Entry, g *repo.Group) *repo.Entry {
	for _, e := range backups {
		if g != nil && e.Group != nil && e.Group.ID == g.ID {
			return e
		}
	}
	return nil
}

// commonMoment returns the newest group in which each list has a backup, or nil.
func commonMoment(lists [][]*repo.Entry) *repo.Group {
	for _, e := range lists[0] {
		if !slices.ContainsFunc(lists, func(list []*repo.Entry) bool { return backupIn(list, e.Group) == nil }) {
			return e.Group
		}
	}
	return nil
}

// alignMoments chooses backups of one moment for the pending volumes of a set. The argument owner names the set.
func (p *planner) alignMoments(set []*lostVolume, owner string) {
	var unknown []string // these are done, but no backup in the repository shows their moment
	set = slices.DeleteFunc(set, func(v *lostVolume) bool {
		isUnknown := v.State == api.SiteDone && v.chosen == nil
		if isUnknown {
			unknown = append(unknown, v.Name)
		}
		return isUnknown
	})
	for _, v := range set {
		if v.chosen == nil && len(unknown) > 0 {
			v.note("it may not match these existing volumes of " + owner + ": " + abridge(unknown))
		}
	}
	if len(set) < 2 {
		return
	}
	var usable, allowed [][]*repo.Entry // allowed has only the restored backup of a volume that is done
	var restored []string
	for _, v := range set {
		v.grouped, usable = true, append(usable, v.usable)
		if v.chosen != nil {
			allowed, restored = append(allowed, []*repo.Entry{v.chosen}), append(restored, v.Name)
		} else {
			allowed = append(allowed, v.usable)
		}
	}
	moment := commonMoment(allowed)
	if slices.ContainsFunc(set, func(v *lostVolume) bool { return v.chosen == nil && backupIn(v.usable[:1], moment) == nil }) {
		for _, v := range set {
			p.search(v)
		}
	}
	for _, v := range set {
		switch {
		case v.chosen != nil:
		case moment != nil:
			v.chosen = backupIn(v.usable, moment)
		case commonMoment(usable) != nil:
			v.fail("it has no usable backup of the moment that these volumes of "+owner+" show: "+abridge(restored),
				"delete those volumes with --now and "+repeatCommand+", which restores another moment; or add --newest")
		default:
			v.note("the volumes of " + owner + " have no backups of one moment, so they may not match")
		}
	}
}

// search adds a volume to p.searched, with each UUID that it has had.
func (p *planner) search(v *lostVolume) {
	seen := map[string]bool{}
	for _, e := range v.backups {
		if !seen[e.Volume.UUID] {
			seen[e.Volume.UUID], p.searched = true, append(p.searched, e.ID)
		}
	}
}

// describe completes the item of a volume, and returns its action. A volume without a backup is never
// created, because a host would take an empty volume with the old WWID for its data (SAFETY §13.2).
func (p *planner) describe(v *lostVolume) *volumeAction {
	a := &volumeAction{Record: v.record.Clone(), Replicas: min(v.record.IntendedReplicas(), len(p.here.members.Storage()))}
	a.Record.Snapshots = nil
	if v.State != api.SitePending {
		return a
	}
	if v.record.Owner != "" && (v.replica != "" || len(v.usable) > 0) {
		v.Needs = []string{keyOf(kindTenant, v.record.Owner)}
	}
	if v.replica != "" {
		a.Replica = v.replica
		v.note("the newer replica on " + v.replica + " is adopted instead of a backup")
		return a
	}
	if len(v.usable) == 0 {
		p.explainNoBackup(v)
		return a
	}
	e := cmp.Or(v.chosen, v.usable[0])
	v.Backup, v.Newest, v.Repository = e.ID, v.usable[0].ID, p.Repository
	v.note("backup of " + when(e.Time))
	p.warnOfDoubt(v, e)
	if newest := v.backups[0]; newest.Damage != nil {
		v.note("the newer backup " + newest.ID + " is damaged")
	}
	if e != v.usable[0] {
		v.note("the newer backup of " + when(v.usable[0].Time) + " does not match the other volumes (see --newest)")
	}
	if had := v.record.IntendedReplicas(); a.Replicas < had {
		v.note(fmt.Sprintf("replicas: %d instead of %d", a.Replicas, had))
	}
	return a
}

// explainNoBackup completes the item of a volume that has no usable backup.
func (p *planner) explainNoBackup(v *lostVolume) {
	if v.record.IsReplaced() {
		v.State, v.Why = api.SiteLeftOut, "it has the contents from before a restore in place, which schedules do not back up"
		return
	}
	v.State, v.Why = api.SiteNoBackup, "it has no backup in this repository"
	if len(v.backups) > 0 {
		v.Why = "all of its backups are damaged"
	}
	use := repeatCommand + " with --use-volume " + v.Name
	v.Next = "to recover what uses it, create or restore the volume and " + use
	if e := v.foreign; e != nil {
		v.Why = fmt.Sprintf("it has no usable backup of the lost cluster, but cluster %s has written a backup of %s", e.Cluster, when(e.Time))
		v.Next = "to use that backup, run " + p.restoreCommand(v, e) + ", and " + use
	}
	var others []string
	current := volumebackup.RepositoriesIn(p.here.settings)[p.Repository]
	for _, r := range sorted(volumebackup.RepositoriesIn(p.lost.settings)) {
		if r.UUID != current.UUID && r.Encrypted {
			others = append(others, r.Location)
		}
	}
	if len(others) > 0 {
		v.Next += "; or " + repeatCommand + " with another repository of the lost cluster: " + abridge(others)
	}
}

// restored returns the volume with the action's identity once it is complete, or nil.
func (a *volumeAction) restored(s *storage.State) *storage.Volume {
	if v := s.VolumeByIdentity(a.Record.IdentityUUID()); isLive(v) && v.Loading == nil {
		return v
	}
	return nil
}

// start starts the job that restores the volume, or finds the job that an earlier leader has started.
func (a *volumeAction) start(ctx context.Context, r *run, x *item) error {
	if a.Replica != "" {
		return a.adopt(ctx, r, x)
	}
	if a.restored(r.Storage()) != nil {
		return nil
	}
	q := volumebackup.Original{Repository: r.record.Repository, Backup: x.Backup, Record: &a.Record, Replicas: a.Replicas,
		BackupOptions: api.BackupOptions{RequestID: r.id}}
	// The volumes behind a floating address need a node that has a replica of each.
	if s, first := r.Storage(), r.items[a.Near]; first != nil {
		near := s.Volumes[cmp.Or(first.Volume, s.MadeBy(storage.RestoreRequestPrefix+first.Job))]
		if near != nil && len(near.Config.Members()) >= a.Replicas {
			q.Nodes = slices.Sorted(slices.Values(near.Config.Members()))[:a.Replicas]
		}
	}
	j, err := r.backups.RestoreOriginal(ctx, r.principal(), q)
	x.Job = j.ID
	x.note(j.Warning)
	return err
}

// poll records the result of the volume's job, and reports whether there is one.
func (a *volumeAction) poll(r *run, x *item) bool {
	j, err := r.backups.Job(x.Job)
	if err == nil && !j.State.Finished() {
		return false
	}
	switch v := a.restored(r.Storage()); {
	case v != nil:
		x.recoveredAs(v)
	case j.State == api.TaskStopped:
		x.fail("a user has stopped job "+j.ID, repeatCommand)
	default:
		x.fail(cmp.Or(j.Why, "the restore has ended without the volume"), repeatCommand+", which chooses the newest undamaged backup")
	}
	return true
}
