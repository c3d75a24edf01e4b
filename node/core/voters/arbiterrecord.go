package voters

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/fence/arbiter"
	"github.com/blockhouse-san/blockhouse/fence/race"
)

// MaintainArbiter keeps the record at the arbiter consistent with the voters for as long as this node leads.
func (vo *Votes) MaintainArbiter(ctx context.Context) {
	vo.cache.forget()
	defer vo.cache.forget()
	vo.cache.changes.Add(1) // another leader may have changed the voters
	var last goal
	var lastVersion uint64 // version of the arbiter setting under which last was written
	var asked time.Duration
	pause := vo.Config.Times().TTL / 8
	for ; ctx.Err() == nil; _ = vo.Clock.Sleep(ctx, pause) {
		st := vo.Standing.Get()
		if st.Arbiter.Address == "" || vo.Setting(ArbiterSetting).Version != st.Version {
			vo.cache.forget()
			last = goal{}
			continue
		}
		// Contact the arbiter after a change, and periodically to check that it is reachable.
		want := vo.desiredRecord(ctx, st)
		unchanged := want == last && st.Version == lastVersion && vo.cache.answered(st.Arbiter.Address)
		if asked += pause; unchanged && asked < 4*time.Second {
			continue
		}
		asked = 0
		end, err := vo.cache.change.lock(ctx)
		if err != nil {
			return
		}
		want = vo.desiredRecord(ctx, st)
		err = vo.reach(ctx, st.Arbiter, want)
		end()
		if err == nil {
			last, lastVersion = want, st.Version
		} else if ctx.Err() == nil {
			vo.Log.Warn("cannot update the record at the arbiter", zap.String("arbiter", st.Arbiter.Address), zap.Error(err))
		}
	}
}

// goal is the record that the arbiter should have.
type goal struct {
	race.Record
	// keepFor also accepts a record at which this node can win a tiebreak. The leader has no report of
	// the other voter after an election or that voter's eviction, which is when a tiebreak is most
	// likely. Close and Change update the record before the arbiter or the voters change.
	keepFor string
}

// after returns the successor of rec, and reports whether rec must be replaced.
func (g goal) after(rec race.Record) (race.Record, bool) {
	if g.keepFor != "" && rec.Judge(g.Cluster, g.keepFor, g.Incarnation) == race.Free {
		return rec, false
	}
	return rec.Change(g.Record)
}

// recordName returns the form in which the leader names a member in the arbiter's record.
func (vo *Votes) recordName(node string) string {
	rec, _ := vo.Record(node)
	return race.Voter(node, rec.Index)
}

// desiredRecord returns the record that the arbiter should currently have.
func (vo *Votes) desiredRecord(ctx context.Context, st QuorumState) goal {
	changes := vo.cache.changes.Load()
	voters, id := vo.Raft.Configuration().Voters(), vo.Self()
	me := vo.recordName(id.Node)
	outdated, unknown := vo.arbiterVersions(voters, st.Version)
	pair := len(voters) == 2 && !outdated
	settled := pair && !unknown && vo.configReplicated(ctx, changes)
	want := goal{Record: race.Standing(id.Cluster, me, st.Incarnation, len(voters), settled)}
	switch {
	case settled:
		want.Record = want.ForPair(vo.recordName(voters[0]), vo.recordName(voters[1]))
	case pair && !settled:
		want.keepFor = me
	}
	return want
}

// configReplicated reports whether every voter has the entry that made it a voter. Raft commits a
// change of voters with the previous voters, so a second voter may not have that entry yet. A later
// entry, such as the barrier, needs both voters. The caller has read changes before the voters.
func (vo *Votes) configReplicated(ctx context.Context, changes uint64) bool {
	if vo.cache.confirmed.Load() == changes {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, vo.Config.Times().TTL)
	defer cancel()
	if vo.Raft.Barrier(ctx) != nil {
		return false
	}
	vo.cache.confirmed.Store(changes)
	return true
}

// arbiterVersions reports whether a voter has an older version of the arbiter setting on disk, and
// whether a voter's version is unknown. A voter that still uses another arbiter could win a tiebreak
// there.
func (vo *Votes) arbiterVersions(voters []string, version uint64) (outdated, unknown bool) {
	for _, v := range voters {
		has, reported := vo.Table.Arbiter(v)
		if v == vo.Self().Node {
			has, reported = vo.Standing.Get().Version, true
		}
		if has < version {
			outdated, unknown = outdated || reported, unknown || !reported
		}
	}
	return outdated, unknown
}

// Sync updates the record at the arbiter to match want.
func (vo *Votes) Sync(ctx context.Context, spec arbiter.Spec, want race.Record) error {
	return vo.reach(ctx, spec, goal{Record: want})
}

// reach updates the record at the arbiter until it satisfies want.
func (vo *Votes) reach(ctx context.Context, spec arbiter.Spec, want goal) (err error) {
	var rec race.Record
	defer func() { vo.cache.note(spec.Address, rec, err) }()
	for range 3 {
		got, aerr := vo.Ask(ctx, spec, nil)
		if aerr != nil {
			return aerr
		}
		rec = *got
		if rec.Incarnation > want.Incarnation {
			return fmt.Errorf("the arbiter's record (%s) is newer than this cluster's incarnation %d", rec, want.Incarnation)
		}
		next, change := want.after(rec)
		if !change {
			return nil
		}
		if got, aerr = vo.Ask(ctx, spec, &race.Swap{Old: rec, New: next}); aerr == nil && *got == next {
			rec = next
			vo.Log.Info("arbiter record updated", zap.Stringer("record", rec))
			return nil
		}
		err = aerr // the swap was lost or conflicted, so read the record again
	}
	return errors.Join(errors.New("cannot update the arbiter's record after three attempts"), err)
}
