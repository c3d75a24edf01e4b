package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/scratch"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// Volumes returns the cluster's volumes with their replicas, sorted by name.
func Volumes(p View) []api.Volume {
	out := []api.Volume{}
	luns := p.Storage.AllLUNs()
	for _, v := range p.Storage.ListVolumes() {
		out = append(out, volumeOf(p, &v, luns[v.Config.UUID]))
	}
	return out
}

// Volume returns one volume, by name or UUID, without computing the others.
func Volume(p View, name string) (api.Volume, error) {
	v := p.Storage.FindVolume(name)
	if v == nil {
		return api.Volume{}, VolumeNotFound(name)
	}
	return volumeOf(p, v, p.Storage.LUNsOf(v.Config.UUID)), nil
}

// VolumeNotFound returns the error for a volume that does not exist or that the caller may not see.
func VolumeNotFound(name string) error {
	return api.Errorf(api.CodeNotFound, "clusteradm volume list", "volume %q not found", name)
}

// stateHidden is api.Volume.State of a volume that remains only for its snapshots.
const stateHidden = "hidden"

// SeesVolume reports whether a principal may see a volume. A tenant sees only the snapshots of a volume
// that is hidden.
func SeesVolume(who api.Principal, v *storage.Volume) bool {
	return who.Sees(v.Owner) && (who.Tenant == "" || !v.IsHidden())
}

// IsInternal reports whether the cluster keeps a volume only for its own purposes (api.Volume.Internal).
func IsInternal(v *storage.Volume) bool {
	return v.IsHidden() || v.IsView() && nasconf.IsSnapshotVolume(v.Name) || scratch.Is(v)
}

// VolumesOf returns the API documents of the given volumes, in order, limited to what the principal
// may see. A tenant sees only the LUN that attaches a volume to its hosts, because all other
// targets belong to the cluster.
func VolumesOf(p View, who api.Principal, volumes ...*storage.Volume) []api.Volume {
	out := make([]api.Volume, 0, len(volumes))
	lunsOf := p.Storage.LUNsOf
	if len(volumes) > 1 {
		all := p.Storage.AllLUNs()
		lunsOf = func(id string) []storage.LUN { return all[id] }
	}
	for _, v := range volumes {
		luns := slices.DeleteFunc(lunsOf(v.Config.UUID), func(l storage.LUN) bool {
			return !who.Sees("") && p.Storage.Targets[l.Target].Disk != v.Config.UUID
		})
		a := volumeOf(p, v, luns)
		a.UUID = v.UUIDFor(who.Tenant)
		hideForeignSource(a.Clone, who)
		out = append(out, a)
	}
	return out
}

// volumeOf returns the document of a volume, with the health that its hosts see.
func volumeOf(p View, v *storage.Volume, luns []storage.LUN) api.Volume {
	a := storedVolumeOf(p, v, luns)
	if cause := hostFaultCause(&p, v); cause != "" && a.Health != api.HealthFaulted {
		a.Health, a.Cause = api.HealthFaulted, cause
	}
	return a
}

// ReplicasFaulted reports whether the replicas of a volume are the reason that it is faulted. A full disk, too few
// in-sync replicas and a host without a path leave the data intact, and do not count. Neither does a failover.
func ReplicasFaulted(p View, v *storage.Volume) bool {
	shown := storedVolumeOf(p, v, nil)
	return shown.Health == api.HealthFaulted && shown.Next == "" && !isPromoting(p.reportOf(shown.Primary, shown.UUID))
}

// storedVolumeOf returns the document of a volume, with the health of its replicas.
func storedVolumeOf(p View, v *storage.Volume, luns []storage.LUN) api.Volume {
	a := api.Volume{Name: v.Name, UUID: v.Config.UUID, Size: v.Config.Size, BlockSize: v.Config.BlockSize,
		State: string(v.State), Epoch: v.Config.Epoch, Primary: v.Config.Primary,
		ISR: append([]string{}, v.Config.ISR...), Replicas: v.Config.Members(), LUNs: []string{},
		Store: v.Store, LV: v.LV, Integrity: v.Integrity, Encrypted: v.Encrypted,
		Limits: api.VolumeLimits(v.Limits), WriteThrough: v.WriteThrough, Tenant: v.Owner, Labels: v.Labels,
		DeletedName: v.DeletedName, Internal: IsInternal(v)}
	for _, l := range luns {
		a.LUNs = append(a.LUNs, fmt.Sprintf("%s/%d", l.Target, l.Number))
	}
	if v.Loading != nil && v.State == storage.Ready {
		a.State = "loading"
	}
	if v.IsHidden() && v.State == storage.Ready {
		a.State = stateHidden
	}
	a.Clone = cloneOf(&p, v)
	if v.Identity.Imported {
		a.WWID, a.Serial = v.Identity.WWID(), v.Identity.Serial
	}
	a.Reserved, a.ReserveError, a.MinInSync = v.IsReserved(), reserveError(&p, v), v.Config.MinInSync
	a.Health, a.Cause = volumeHealth(p, v)
	if missesReplica(&p, v) {
		a.MissingReplicas = v.Short
	}
	if r := p.Leases[v.Config.Primary].Report(v.Config.UUID); r != nil {
		a.Checksums, a.Engine, a.PageCache = Checksums(r.Checks), r.Engine, r.PageCache
	}
	fillPasses(&a, p.Passes, p.Leases[v.Config.Primary].Report(v.Config.UUID))
	fillReplicas(p, v, &a)
	if a.Health == api.HealthFaulted {
		if waits, ok := p.Restored[a.UUID]; ok { // its replicas' data generations mean nothing yet
			a.Cause = restoredCause(waits)
			_, a.Command = restoredAdvice(&a, waits)
		} else {
			fillMissingData(p.Assess(v), &a)
			noteInterruptedRollbacks(v, &a)
			_, _, a.Command = downAdvice(p, &a)
		}
	}
	fillSnapshots(&p, v, &a)
	fillCloneHealth(&p, v, &a)
	return a
}

func volumeHealth(p View, v *storage.Volume) (api.Health, string) {
	prim := p.Members.Members[v.Config.Primary]
	only := "its primary is "
	switch {
	case v.Reaches():
		only = "it was last served by "
	case len(v.Config.ISR) == 1 && len(v.Config.Others) > 0:
		only = "its only in-sync replica is on "
	case len(v.Config.ISR) == 1:
		only = "its only replica is on "
	}
	switch {
	case prim == nil:
		return api.HealthFaulted, only + v.Config.Primary + ", which is no longer a member of the cluster"
	case !prim.Active() && !p.Stale && p.Leases != nil:
		if h, why := failoverHealth(p, v, "is lost"); h != "" {
			return h, why
		}
		fallthrough
	case !prim.Active():
		word := map[members.Status]string{members.Evicted: "lost", members.Fenced: "fenced",
			members.Left: "no longer a member of the cluster"}[prim.Status]
		if word == "" {
			word = string(prim.Status)
		}
		return api.HealthFaulted, only + v.Config.Primary + ", which is " + word
	case p.Stale || p.Leases == nil:
		return api.HealthNoQuorum, "the state is unknown because the cluster has no quorum"
	}
	l := p.Leases[v.Config.Primary]
	if !l.Renewed || l.Left <= 0 {
		if h, why := failoverHealth(p, v, "is not responding"); h != "" {
			return h, why
		}
		return api.HealthFaulted, only + v.Config.Primary + ", which is not responding"
	}
	if why := p.hangError(v.Config.Primary, v.Config.UUID); why != "" {
		return api.HealthFaulted, "I/O to its disk on " + v.Config.Primary + " hangs: " + why
	}
	if v.State == storage.Creating {
		return api.HealthDegraded, p.creationProgress(v)
	}
	if v.State == storage.Removing {
		return api.HealthDegraded, "the volume is being removed"
	}
	if r := l.Report(v.Config.UUID); r != nil {
		if r.Replica != nil && r.Replica.Role == core.Suspended {
			return api.HealthFaulted, "the replica on " + v.Config.Primary + " is suspended: " + replicaWhy(r) +
				p.whyNotServing(v, p.Assess(v).States().Unopened)
		}
		if isPromoting(r) {
			return api.HealthFaulted, "its primary " + v.Config.Primary + " is " + r.Replica.Why
		}
		if r.State != "serving" {
			return api.HealthFaulted, strings.TrimSuffix(
				fmt.Sprintf("the replica on %s is in state %q: %s", v.Config.Primary, r.State, r.Error), ": ")
		}
		if c := r.Checks; c != nil && c.BadUnits > 0 {
			cause := fmt.Sprintf("checksum mismatch in %d blocks of 4 KiB; for details, run %s",
				c.BadUnits, advice.Run("volume show %s", v.Name))
			if h, why := redundancy(p, v); h != api.HealthOK && len(v.Config.Members()) > 1 {
				cause = why + "; " + cause
			}
			return api.HealthDegraded, cause
		}
		return redundancy(p, v)
	}
	if w, ok := l.Workers["storage"]; ok && w.State != "down" {
		return api.HealthFaulted, "the storage worker on " + v.Config.Primary + " is not serving the volume yet"
	}
	return api.HealthFaulted, "the storage worker on " + v.Config.Primary + " is down"
}

// isPromoting reports whether the report of a primary shows that it is preparing to serve.
func isPromoting(r *ipc.VolumeReport) bool {
	return r != nil && r.State == "opening" && r.Replica != nil && r.Replica.Role == core.Promoting
}

// hangError returns the error that a node reports for a volume whose commands do not complete, or
// "".
func (p *ReplicaInput) hangError(node, id string) string {
	if r := p.reportOf(node, id); r != nil && r.State == "serving" && (r.Replica == nil || r.Replica.Role != core.Suspended) {
		return r.Error
	}
	return ""
}

// Checksums converts the checksum statistics of a replica to their API form.
func Checksums(c *integrity.Stats) *api.Checksums {
	if c == nil {
		return nil
	}
	return &api.Checksums{Mismatches: c.Mismatches, Adopted: c.Adopted, Doubt: c.Doubt, Damaged: c.BadUnits, Offsets: c.Bad,
		Scrub: Compared(scrubAsPass(c.Scrub))}
}

// volumeProblems reports the volumes that are not served or whose redundancy is reduced. Each What
// has the form "volume NAME ... is STATE", by which the CLI of release 0.2.0 merges problems.
func volumeProblems(p View, s *api.Status) (out problems) {
	for _, v := range s.Volumes {
		rec := p.Storage.Volumes[v.UUID]
		if hostFaultCause(&p, rec) != "" {
			v = storedVolumeOf(p, rec, p.Storage.LUNsOf(v.UUID))
		}
		if v.Rollback != nil {
			v = out.addSnapshotRollback(p, &v)
		} else if v.Clone != nil && v.Health == api.HealthFaulted {
			v = withoutSource(p, v.UUID)
		}
		is := "volume " + v.Name
		if len(v.LUNs) > 0 {
			is += " (" + strings.Join(v.LUNs, ", ") + ")"
		}
		is += " is "
		out.addHostFaults(&p, rec, is)
		out.addReserve(&v)
		out.addWriteLoss(rec, len(v.LUNs) > 0)
		if d := DifferenceOf(p.VerificationInput(), rec); d.Bytes > 0 {
			out.add(api.ProblemVolumeReplicasDiffer, v.Name, api.Problem{Severity: api.HealthDegraded,
				What: is + "inconsistent across replicas",
				Cause: "the replicas differ in " + Bytes(d.Bytes) + ", and it is not known which one is correct; " +
					"hosts currently read the replica on " + v.Primary,
				Action:  "determine which replica is correct; the others are then set aside and rebuilt",
				Command: advice.Run("volume recover %s --from NODE", v.Name)})
		}
		if waits, ok := p.Restored[v.UUID]; ok {
			action, command := restoredAdvice(&v, waits)
			state := "not served yet after a restore or forced quorum"
			if waits.Unrecorded {
				state = "down"
			}
			out.add(api.ProblemVolumeRollbackPending, v.Name, api.Problem{Severity: api.HealthFaulted,
				What: is + state, Cause: restoredCause(waits) + p.unlistedReplicaNote(v.UUID), Action: action, Command: command})
			continue
		}
		switch v.Health {
		case api.HealthFaulted:
			code, action, command := downAdvice(p, &v)
			out.add(code, v.Name, api.Problem{Severity: api.HealthFaulted,
				What: is + downState(code), Cause: v.Cause + p.unlistedReplicaNote(v.UUID), Action: action, Command: command})
		case api.HealthDegraded:
			code, action, command := degradedAdvice(p, &v)
			out.add(code, v.Name, api.Problem{Severity: api.HealthDegraded,
				What: is + "degraded", Cause: v.Cause, Action: action, Command: command})
		}
	}
	return out
}

// downState returns the state that status shows for a code from downAdvice.
func downState(code api.ProblemCode) string {
	switch code {
	case api.ProblemVolumeHung:
		return "hung"
	case api.ProblemVolumeFailingOver, api.ProblemVolumeSharedNotServed:
		return "not served"
	}
	return "down"
}

// degradedAdvice returns the problem code and the advice for a degraded volume.
func degradedAdvice(p View, v *api.Volume) (code api.ProblemCode, action, command string) {
	code, action = api.ProblemVolumeDegraded, "wait for the operation to finish"
	if x := p.Storage.Volumes[v.UUID]; x != nil && x.AwaitsIdentity() {
		action = "if the job of its restore has ended, repeat the restore in place, or accept or delete the volume"
	}
	if a, c := missingReplicaAdvice(&p, v); a != "" {
		code, action, command = api.ProblemVolumeReplicaMissing, a, c
	} else if c := v.Checksums; c != nil && c.Damaged > 0 && len(v.ISR) == len(v.Replicas) {
		code, command = api.ProblemVolumeChecksumErrors, advice.Run("volume show %s", v.Name)
		action = "overwrite each damaged 4 KiB block completely, or restore the volume from a backup"
	} else if len(v.Replicas) > 1 {
		code, action, command = redundancyAdvice(p, v)
	} else if v.State == string(storage.Ready) || v.State == stateHidden {
		code = api.ProblemVolumeSingleReplica
		action = "add a replica or keep a backup, because the data is lost if " + v.Primary + " is lost"
	}
	switch storage.VolumeState(v.State) {
	case storage.Creating:
		code = api.ProblemVolumeCreating
	case storage.Removing:
		code = api.ProblemVolumeRemoving
	}
	return code, action, command
}

// downAdvice returns the problem code and the advice for a volume that no node serves.
func downAdvice(p View, v *api.Volume) (code api.ProblemCode, action, command string) {
	if p.hangError(v.Primary, v.UUID) != "" && p.Leases[v.Primary].Left > 0 {
		return api.ProblemVolumeHung, "check the volume's backing disk and the kernel log on " + v.Primary +
			"; I/O resumes when the disk responds", ""
	}
	if a, c := sharedAdvice(p, v); a != "" {
		return api.ProblemVolumeSharedNotServed, a, c
	}
	if len(v.Replicas) > 1 {
		command = advice.Run("volume status %s", v.Name)
	}
	if v.Next != "" && p.Leases[v.Primary].Left > 0 && isPromoting(p.reportOf(v.Primary, v.UUID)) {
		return api.ProblemVolumeFailingOver, "wait for " + v.Primary + " to serve the volume; after a crash of all " +
			"replicas, it first compares the recently written data, which can take minutes", command
	}
	if v.Next != "" {
		return api.ProblemVolumeFailingOver, "wait a few seconds for " + v.Next + " to take over", command
	}
	rec := p.Storage.Volumes[v.UUID]
	if rec != nil {
		if a, cmd := SuspendedAdvice(&p.ReplicaInput, rec); a != "" {
			return api.ProblemVolumeSuspended, a, cmd
		}
	}
	switch r := p.Members.Members[v.Primary]; {
	case r != nil && r.Active() && p.reportOf(v.Primary, v.UUID).Shut():
		action = "check the clusterd log on " + v.Primary + "; if its replica is lost, list the other sources with " +
			recovery.ListCommand(v.Name) + ", and delete the volume only if there is none"
	case r != nil && r.Active():
		action = "check the clusterd log on " + v.Primary
	case r == nil:
		action, command = "join a machine that has the data disk of "+v.Primary+", or choose another source; to delete the volume, run "+
			advice.Run("node replace %s --give-up %s", v.Primary, v.Name), recovery.ListCommand(v.Name)
	default:
		action = bringBackAdvice(&p.RelocationInput, v, rec)
	}
	return api.ProblemVolumeDown, action, command
}

// bringBackAdvice returns the advice for a volume whose primary is an inactive member. The record rec may be nil.
func bringBackAdvice(p *RelocationInput, v *api.Volume, rec *storage.Volume) string {
	if rec != nil {
		switch lastResort := lastResortAdvice(p, rec); {
		case len(rec.Config.ISR) > 1:
			return "bring one of the nodes with an in-sync replica back online (" + strings.Join(rec.Config.ISR, ", ") + ")" + lastResort
		case len(v.Replicas) > 1, lastResort != "":
			return "bring " + v.Primary + " back online, because only its replica is known to have all the data" +
				cmp.Or(lastResort, permanentLossAdvice(v.Primary))
		}
	}
	return "bring " + v.Primary + " back online, because no other node has the data" + permanentLossAdvice(v.Primary)
}

// restoredAdvice returns the advice for establishing the authoritative replica of a restored
// volume.
func restoredAdvice(v *api.Volume, waits recovery.Verdict) (action, command string) {
	away, unreadable := waits.Waiting()
	switch {
	case waits.Forked:
		return "two replicas may each have writes that the other one is missing, so choose one; the other one is set aside",
			recovery.ListCommand(v.Name)
	case waits.Discarded && len(away) > 0:
		return "bring " + strings.Join(away, " and ") + " back online, because the newest replica may be there; " +
			"only if that is permanently impossible, force-promote the replica on " + waits.Best, "clusteradm node list"
	case waits.Unrecorded, waits.Discarded:
		return "if the other replicas are permanently lost, force-promote the replica on " + waits.Best,
			recovery.Command(v.Name, waits.Best)
	}
	var steps []string
	if len(away) > 0 {
		steps = append(steps, "bring "+strings.Join(away, " and ")+" back online")
	}
	if len(unreadable) > 0 {
		steps = append(steps, "check that the disk with the replica is mounted and has not been rolled back on "+
			strings.Join(unreadable, " and "))
	}
	action = strings.Join(steps, ", and ")
	switch {
	case waits.Best != "":
		command = recovery.Command(v.Name, waits.Best)
		if lost := slices.DeleteFunc(unreadable, func(n string) bool { return !slices.Contains(v.Replicas, n) }); len(lost) > 0 {
			command += " --give-up " + advice.Quote(strings.Join(lost, ","))
		}
		return action + "; if that is impossible, force-promote the replica on " + waits.Best + ", which may be missing writes", command
	case len(away) == 0:
		return action + "; if the volume was deleted after the backup was taken, delete it again " +
			"and look for volumes that were created since then", "clusteradm volume recover"
	}
	return action + permanentLossAdvice(away[0]), advice.Run("volume status %s", v.Name)
}

// restoredCause returns why a volume is not served after a rollback.
func restoredCause(waits recovery.Verdict) string {
	if waits.Discarded {
		return "only the replica on " + waits.Best +
			" was found, and it is missing all writes since an earlier forced quorum or restore"
	}
	if waits.Unrecorded {
		return waits.Best + " has a replica that is not recorded in the cluster state, because the state was rolled back"
	}
	return "the newest replica may be on a node that could not be checked: " + waits.String()
}
