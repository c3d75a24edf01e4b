package volumebackup

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/volume/keeprule"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// expiry summarizes the backups of a volume that a policy no longer keeps.
type expiry struct {
	Policy Policy `json:"policy"`
	Oldest string `json:"oldest"`
	Count  int    `json:"count"`
}

func (e expiry) order(repository string, v *storage.Volume) erasure.Order {
	return erasure.Backups(v, repository, e.Oldest, e.Count, e.Policy.Schedule)
}

// Waiting returns the orders for the backups that a schedule would have removed in its last run. It
// returns none if the schedule has had other settings then.
func (b *Backups) Waiting(p status.View, repository string, policy Policy) (out []erasure.Order) {
	s, _ := b.state() // problems reports the error
	for _, x := range s.Series {
		for _, e := range x.Waiting {
			if v := p.Storage.Volumes[x.Volume]; v != nil && x.Repository == repository && e.Policy == policy {
				out = append(out, e.order(repository, v))
			}
		}
	}
	return out
}

// owns reports whether a backup is subject to the job's policy. The backups of an earlier volume or
// cluster never are, even if the names of the volume and the schedule are the same.
func (j *job) owns(e repo.Entry, clusterID string) bool {
	return e.Cluster == clusterID && e.Schedule == j.Policy.Schedule && e.Volume.UUID == j.Subject
}

// expired returns the backups that the job's policy no longer keeps, each before its parent. A backup that
// is being read does not expire, so a long restore delays neither the schedule nor the next backup.
func (s *state) expired(j *job, c repo.Catalog, clusterID string) ([]string, error) {
	p, readers := j.Policy, s.readers(j.Repository)
	zone, err := time.LoadLocation(p.TimeZone)
	if err != nil {
		return nil, failure(advice.Run("schedule show %s", p.Schedule), "load the time zone of the schedule: %v", err)
	}
	rules := keeprule.Rules{Newest: p.Keep, Hourly: p.KeepHourly, Daily: p.KeepDaily, Weekly: p.KeepWeekly,
		Monthly: p.KeepMonthly, Yearly: p.KeepYearly}
	ids := c.Expired(func(e repo.Entry) bool { return j.owns(e, clusterID) && readers[e.ID] == nil }, rules, zone, j.Backup)
	if len(ids) == 0 {
		return nil, nil
	}
	// A backup without a readable manifest may depend on an expired one (SAFETY §10.11).
	for _, e := range s.unreadable(j.Repository, c) {
		if !e.Independent || len(c.WithDependents(e.ID)) > 1 {
			return nil, failure("replace the manifest from a copy, or run "+
				advice.Run("backup remove %s %s --dependents", j.Repository, e.ID),
				"no expired backup was removed, because %v", e.ManifestDamage())
		}
	}
	return ids, nil
}

// mustVerify reports whether the newest chain must be read before the given backups are removed. That is
// unnecessary while several chains remain, and one of them was read earlier (SAFETY §10.13).
func (j *job) mustVerify(c repo.Catalog, clusterID string, remove []string, verified string) bool {
	chains, anyVerified := 0, false
	for _, e := range c {
		if j.owns(e, clusterID) && e.Damage == nil && !slices.Contains(remove, e.ID) {
			anyVerified = anyVerified || e.ID == verified
			if e.Parent == "" {
				chains++
			}
		}
	}
	return j.Verify || chains < 2 || !anyVerified
}

// runRetention removes the backups that the job's policy no longer keeps.
func (r *runner) runRetention(ctx context.Context) (outcome, error) {
	if len(r.current.Remove) > 0 && !r.removal.checked { // the previous leader may have left the verification for later
		if out, wait, err := r.atGate(r.current.Remove); wait {
			return out, err
		}
		if err := r.verifyNewest(ctx); err != nil {
			return outcome{}, err
		}
	}
	for len(r.current.Remove) == 0 {
		ids, verify, err := r.planRetention(ctx)
		if err != nil || len(ids) == 0 {
			return outcome{nothingRemoved, r.recordWaiting()}, err
		}
		if out, wait, err := r.atGate(ids); wait {
			return out, err
		}
		// The verification precedes the selection, so that no restore waits for it.
		if verify && !r.removal.checked {
			if err := r.verifyNewest(ctx); err != nil {
				return outcome{}, err
			}
		}
		if err := r.commit(ctx, func(s *state, j *job) { s.beginRemoval(j, ids) }); err != nil {
			return outcome{}, err
		}
	}
	r.removal.checked = true
	j := r.current
	if out, wait, err := r.atGate(j.Remove); wait {
		return out, err
	}
	out, removed, err := r.removeSelected(ctx)
	if err != nil {
		return out, err
	}
	if v := r.Storage().Volumes[j.Subject]; v != nil && len(removed) > 0 {
		erasure.Announce(r.Host, j.expiry(removed).order(j.Repository, v))
	}
	forget := r.recordWaiting()
	return outcome{out.text, func(s *state) {
		out.record(s)
		forget(s)
	}}, nil
}

// planRetention returns the expired backups, and whether their removal needs a verification.
func (r *runner) planRetention(ctx context.Context) (ids []string, verify bool, err error) {
	result, err := r.step(ctx, step{Kind: stepList, Backup: r.current.Backup})
	if err != nil {
		return nil, false, err
	}
	clusterID := r.Self().Cluster
	var refusal error
	err = r.commit(ctx, func(s *state, j *job) {
		s.recordUnreadable(j, result.Catalog)
		c := slices.Clone(result.Catalog)
		c.MarkDamaged(s.damageIn(j.Repository))
		ids, refusal = s.expired(j, c, clusterID)
		_, verified := s.protectionOf(s.seriesOf(j))
		verify = j.mustVerify(c, clusterID, ids, verified)
	})
	if err != nil {
		return nil, false, err
	}
	return ids, verify, refusal
}

// verifyNewest reads the chain of the backup that the job follows.
func (r *runner) verifyNewest(ctx context.Context) error {
	if _, err := r.step(ctx, step{Kind: stepVerify, Backup: r.current.Backup}); err != nil {
		return err
	}
	r.removal.checked = true
	return nil
}

func (j *job) expiry(ids []string) expiry {
	return expiry{Policy: j.Policy, Oldest: slices.Min(ids), Count: len(ids)}
}

// atGate reports whether the removal of the given backups must wait, and then returns the result of the
// attempt. The next run of the schedule selects these backups again. If only the reports of the nodes are
// missing, as they are after each election, the result is a temporary error.
func (r *runner) atGate(ids []string) (out outcome, wait bool, err error) {
	v, due := r.Storage().Volumes[r.current.Subject], r.current.expiry(ids)
	if v == nil || v.IsHidden() {
		return outcome{text: "no backup was removed, because the volume was deleted"}, true, nil
	}
	gate, order := r.Lead.ErasureGate(), due.order(r.current.Repository, v)
	w := gate.Check(order)
	if w == nil {
		return outcome{}, false, nil
	}
	gate.Incomplete = false
	if gate.Check(order) == nil {
		return outcome{}, true, api.Errorf(api.CodeConflict, w.Next, "no backup was removed, because %s", w.Cause)
	}
	return outcome{fmt.Sprintf("no backup was removed, because %v", w), r.recordWaiting(due)}, true, nil
}

// recordWaiting returns the change that replaces what the job's schedule has waiting at the gate.
func (r *runner) recordWaiting(due ...expiry) func(*state) {
	j := r.current
	return func(s *state) {
		x := s.seriesOf(&j)
		x.Waiting = slices.DeleteFunc(x.Waiting, func(e expiry) bool { return e.Policy.Schedule == j.Policy.Schedule })
		x.Waiting = append(x.Waiting, due...)
	}
}
