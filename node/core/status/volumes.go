package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/backup"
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
	return api.Errorf(api.CodeNotFound, "clusteradm volume list", "no volume is called %s", name)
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
		out = append(out, volumeOf(p, v, luns))
	}
	return out
}

func volumeOf(p View, v *storage.Volume, luns []storage.LUN) api.Volume {
	a := api.Volume{Name: v.Name, UUID: v.Config.UUID, Size: v.Config.Size, BlockSize: v.Config.BlockSize,
		State: string(v.State), Epoch: v.Config.Epoch, Primary: v.Config.Primary,
		ISR: append([]string{}, v.Config.ISR...), Replicas: v.Config.Members(), LUNs: []string{}, Store: v.Store, LV: v.LV, Integrity: v.Integrity,
		Limits: api.VolumeLimits(v.Limits), WriteThrough: v.WriteThrough, Tenant: v.Owner, Labels: v.Labels}
	for _, l := range luns {
		a.LUNs = append(a.LUNs, fmt.Sprintf("%s/%d", l.Target, l.Number))
	}
	a.Health, a.Cause = volumeHealth(p, v)
	if r := p.Leases[v.Config.Primary].Report(v.Config.UUID); r != nil {
		a.Checksums, a.Engine, a.PageCache = Checksums(r.Checks), r.Engine, r.PageCache
	}
	copiesOf(p, v, &a)
	if a.Health == api.HealthFaulted {
		if waits, ok := p.Restored[a.UUID]; ok { // its replicas' data generations mean nothing yet
			a.Cause = restoredCause(waits)
			_, a.Command = restoredAdvice(&a, waits)
		} else {
			lacks(&p, &v.Config, &a)
			_, _, a.Command = downAdvice(p, &a)
		}
	}
	return a
}

func volumeHealth(p View, v *storage.Volume) (api.Health, string) {
	prim := p.Members.Members[v.Config.Primary]
	only := "its primary is "
	switch {
	case v.Reaches():
		only = "it is served by "
	case len(v.Config.ISR) == 1 && len(v.Config.Others) > 0:
		only = "its only copy in sync is on "
	case len(v.Config.ISR) == 1:
		only = "its only copy is on "
	}
	switch {
	case prim == nil:
		return api.HealthFaulted, only + v.Config.Primary + ", which is no member any more"
	case !prim.Active() && !p.Stale && p.Leases != nil:
		if h, why := takingOver(p, v, "is lost"); h != "" {
			return h, why
		}
		fallthrough
	case !prim.Active():
		word := map[members.Status]string{members.Evicted: "lost", members.Fenced: "fenced", members.Left: "gone"}[prim.Status]
		if word == "" {
			word = string(prim.Status)
		}
		return api.HealthFaulted, only + v.Config.Primary + ", which is " + word
	case p.Stale || p.Leases == nil:
		return api.HealthNoQuorum, "nobody may say without a quorum"
	}
	l := p.Leases[v.Config.Primary]
	if !l.Renewed || l.Left <= 0 {
		if h, why := takingOver(p, v, "does not answer"); h != "" {
			return h, why
		}
		return api.HealthFaulted, only + v.Config.Primary + ", which does not answer"
	}
	if why := p.hung(v.Config.Primary, v.Config.UUID); why != "" {
		return api.HealthFaulted, "its disk on " + v.Config.Primary + " hangs: " + why
	}
	if v.State == storage.Creating {
		return api.HealthDegraded, p.making(v)
	}
	if v.State == storage.Removing {
		return api.HealthDegraded, "it is being removed"
	}
	if r := l.Report(v.Config.UUID); r != nil {
		if r.Replica != nil && r.Replica.Role == core.Suspended {
			return api.HealthFaulted, "the copy on " + v.Config.Primary + " does not serve: " + r.Replica.Why +
				p.barred(v, PlightOf(&p, &v.Config).Shut)
		}
		if r.State != "serving" {
			return api.HealthFaulted, v.Config.Primary + " says: " + strings.TrimSuffix(r.State+": "+r.Error, ": ")
		}
		if c := r.Checks; c != nil && c.BadUnits > 0 {
			cause := fmt.Sprintf("%d blocks of 4 KiB do not match their checksums; run clusteradm volume show %s", c.BadUnits, v.Name)
			if h, why := redundancy(p, v); h != api.HealthOK && len(v.Config.Members()) > 1 {
				cause = why + "; " + cause
			}
			return api.HealthDegraded, cause
		}
		return redundancy(p, v)
	}
	if w, ok := l.Workers["storage"]; ok && w.State != "down" {
		return api.HealthFaulted, "the storage worker of " + v.Config.Primary + " does not serve it yet"
	}
	return api.HealthFaulted, "the storage worker of " + v.Config.Primary + " is down"
}

// hung returns the error that a node reports for a volume whose commands do not complete, or "".
func (p *View) hung(node, id string) string {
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
	a := &api.Checksums{Mismatches: c.Mismatches, Adopted: c.Adopted, Doubt: c.Doubt, Damaged: c.BadUnits, Offsets: c.Bad}
	if s := c.Scrub; s.State != "" {
		a.Scrub = &api.Scrub{State: s.State, Began: s.Began, Ended: s.Ended, Done: s.Done, Size: s.Size, Damaged: s.Bad, Rate: s.Rate, Error: s.Error}
	}
	return a
}

// volumeProblems reports the volumes that are not served or whose redundancy is reduced.
func volumeProblems(p View, s *api.Status) (out problems) {
	for _, v := range s.Volumes {
		name := "volume " + v.Name
		if len(v.LUNs) > 0 {
			name += " (" + strings.Join(v.LUNs, ", ") + ")"
		}
		if c := v.Compared; c != nil && c.Differ > 0 {
			out.add(api.HealthDegraded, "the copies of "+name+" differ",
				Bytes(int64(c.Differ))+" are not alike, and nothing tells which copy is right; hosts see that of "+v.Primary,
				"find out which one is right, and have the others overwritten with it", "clusteradm volume verify "+v.Name+" --from NODE")
		}
		if waits, ok := p.Restored[v.UUID]; ok {
			act, cmd := restoredAdvice(&v, waits)
			what := " was restored, and is not served yet"
			if waits.Unrecorded {
				what = " is down"
			}
			out.add(api.HealthFaulted, name+what, restoredCause(waits), act, cmd)
			continue
		}
		switch v.Health {
		case api.HealthFaulted:
			down, act, cmd := downAdvice(p, &v)
			out.add(api.HealthFaulted, name+" is "+down, v.Cause, act, cmd)
		case api.HealthDegraded:
			act, cmd := "wait", ""
			if a, c := shortAdvice(&p, &v); a != "" {
				act, cmd = a, c
			} else if c := v.Checksums; c != nil && c.Damaged > 0 && len(v.ISR) == len(v.Replicas) {
				act, cmd = "write each damaged block of 4 KiB again as a whole, or restore the volume from a backup", "clusteradm volume show "+v.Name
			} else if len(v.Replicas) > 1 {
				act, cmd = redundancyAdvice(p, &v)
			} else if v.State == string(storage.Ready) {
				act = "keep a backup: the loss of " + v.Primary + " is the loss of the data"
			}
			out.add(api.HealthDegraded, name+" is degraded", v.Cause, act, cmd)
		}
	}
	return out
}

// downAdvice returns the advice for a volume that no node serves.
func downAdvice(p View, v *api.Volume) (down, action, command string) {
	const unserved = "not served"
	if p.hung(v.Primary, v.UUID) != "" && p.Leases[v.Primary].Left > 0 {
		return "hung", "check the disk below the volume and the kernel log on " + v.Primary + "; the commands continue when the disk answers", ""
	}
	if a, c := sharedAdvice(p, v); a != "" {
		return unserved, a, c
	}
	if len(v.Replicas) > 1 {
		command = "clusteradm volume status " + v.Name
	}
	if v.Next != "" {
		return unserved, "wait: " + v.Next + " takes over within seconds", command
	}
	var c *replica.Config
	if rec := p.Storage.Volumes[v.UUID]; rec != nil {
		c = &rec.Config
		if a, cmd := WayOut(&p, c, v.Name); a != "" {
			return "down", a, cmd
		}
	}
	switch r := p.Members.Members[v.Primary]; {
	case r != nil && r.Active():
		action = "read the log of clusterd on " + v.Primary
	case c != nil && len(c.ISR) > 1:
		action = "bring back one of " + strings.Join(c.ISR, ", ") + ": their replicas are in sync" + lastResort(&p, c, v.Name)
	case c != nil && len(v.Replicas) > 1:
		action = "bring " + v.Primary + " back: only its copy has all of the data" + cmp.Or(lastResort(&p, c, v.Name), ifGoneForGood(v.Primary))
	default:
		action = "bring " + v.Primary + " back: nothing else has the data" + ifGoneForGood(v.Primary)
	}
	return "down", action, command
}

// restoredAdvice returns the advice for establishing the authoritative replica of a restored
// volume.
func restoredAdvice(v *api.Volume, waits backup.Verdict) (action, command string) {
	away, unreadable := waits.Waiting()
	switch {
	case waits.Discarded && len(away) > 0:
		return "bring " + strings.Join(away, " and ") + " back, because the current replica may be there; " +
			"only if they are gone for good, force-promote the replica on " + waits.Best, "clusteradm node list"
	case waits.NeedsUpgrade:
		return "raise the cluster format, so that the cluster can record that replica", "clusteradm upgrade run"
	case waits.Unrecorded, waits.Discarded:
		return "if the other replicas are gone for good, continue with the replica on " + waits.Best,
			"clusteradm volume force-promote " + v.Name + " --node " + waits.Best
	}
	var steps []string
	if len(away) > 0 {
		steps = append(steps, "bring "+strings.Join(away, " and ")+" back")
	}
	if len(unreadable) > 0 {
		steps = append(steps, "check that the disk with the replica is mounted and current on "+strings.Join(unreadable, " and "))
	}
	action = strings.Join(steps, ", and ")
	switch {
	case waits.Best != "":
		return action + "; if that is impossible, go on with the copy on " + waits.Best +
			", which may lack writes", "clusteradm volume force-promote " + v.Name + " --node " + waits.Best
	case len(away) == 0:
		return action + "; if the volume was deleted after the save, delete it again, and look for volumes that were created since",
			"clusteradm volume adopt"
	}
	return action + ifGoneForGood(away[0]), "clusteradm volume status " + v.Name
}

// restoredCause returns why a volume is not served after a rollback.
func restoredCause(waits backup.Verdict) string {
	if waits.Discarded {
		return "only the replica on " + waits.Best + " was found, and it lacks every write since an earlier forced quorum or restore"
	}
	if waits.Unrecorded || waits.NeedsUpgrade {
		return waits.Best + " has a replica that the cluster state does not know, because the state was rolled back"
	}
	return "its newest copy may be one that was not seen: " + waits.String()
}
