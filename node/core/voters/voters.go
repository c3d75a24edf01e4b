// Package voters manages the Raft voters, the arbiter that breaks ties between two voters, and a
// node's persistent state for tiebreaks and split brain.
//
// The package does not open or close the Raft log. The control process does that, based on the
// state kept here.
package voters

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/arbiter"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// Votes manages the voters and the arbiter that breaks ties between two voters. It implements
// leader.Votes.
type Votes struct {
	localnode.Base
	Raft     *raftlog.Node
	Table    *lease.Table
	Rules    detect.Config
	Standing *File
	// SealingKey returns the sealing key with the given ID. It may fetch the key from other nodes.
	SealingKey func(ctx context.Context, id string) (seal.Key, error)
	Renew      func() // sends a lease renewal, with this node's report, immediately

	cache arbiterCache
}

// Keys of the cluster settings (state machine 8) that control voting.
const (
	ArbiterSetting = "quorum.arbiter" // an Arbiter as JSON; empty if there is none
	VotersSetting  = "quorum.voters"  // desired number of voters
)

// Close closes the record at the arbiter, so that no node can win a tiebreak there. Otherwise one
// node could win at this arbiter while the other node still uses a different one.
func (vo *Votes) Close(ctx context.Context, spec arbiter.Spec) error {
	id, st := vo.Self(), vo.Standing.Get()
	end, err := vo.cache.change.lock(ctx)
	if err != nil {
		return err
	}
	defer end()
	return vo.Sync(ctx, spec, race.Standing(id.Cluster, id.Node, st.Incarnation, 3, false))
}

// Pair reports whether two voters are allowed, which is the case while the arbiter responds.
func (vo *Votes) Pair() bool { return vo.cache.responds() }

// Arbiter is the arbiter setting as stored in the Raft log. Its secret is sealed.
type Arbiter struct {
	Address string `json:"address"`
	Sealed  []byte `json:"sealed,omitempty"`
	Key     string `json:"key,omitempty"` // ID of the sealing key
}

// Setting returns a cluster setting (state machine 8), or the zero value if it was never set.
func Setting(v machines.View, key string) settings.Value {
	x, _ := v.Settings.Get(key)
	return x
}

// ArbiterKey returns the ID of the key that seals the arbiter's secret.
func ArbiterKey(v machines.View) string {
	var s Arbiter
	if x := Setting(v, ArbiterSetting); x.Value == "" || json.Unmarshal([]byte(x.Value), &s) != nil {
		return ""
	}
	return s.Key
}

// Setting returns a cluster setting from this node's copy of the cluster state.
func (vo *Votes) Setting(key string) (x settings.Value) {
	vo.Cluster().Read(func(v machines.View) { x = Setting(v, key) })
	return x
}

// Wanted returns the value set with `quorum expected-votes`, or 0 if none is set.
func (vo *Votes) Wanted() int {
	n, err := strconv.Atoi(vo.Setting(VotersSetting).Value)
	if err != nil {
		return 0
	}
	return n
}

// Follow keeps the arbiter setting on disk in sync with the Raft log. The next lease renewal
// reports the stored version to the leader.
func (vo *Votes) Follow(ctx context.Context) {
	for {
		_, _, next := vo.Cluster().Changed()
		if err := vo.saveArbiter(ctx); err != nil {
			vo.Log.Error("cannot save the arbiter setting to disk", zap.Error(err))
			if vo.Clock.Sleep(ctx, time.Second) != nil {
				return
			}
			continue
		}
		select {
		case <-next:
		case <-ctx.Done():
			return
		}
	}
}

// saveArbiter copies the arbiter from the cluster state to the disk if the disk has an older one,
// or has lost its secret.
func (vo *Votes) saveArbiter(ctx context.Context) error {
	if err := vo.Standing.sealSecret(); err != nil {
		return err
	}
	x, st := vo.Setting(ArbiterSetting), vo.Standing.Get()
	if x.Version < st.Version || x.Version == st.Version && (st.Arbiter.Address == "" || st.Arbiter.Secret != "") {
		return nil
	}
	spec, err := vo.openArbiterSetting(ctx, x.Value)
	if err != nil || x.Version == st.Version && spec == st.Arbiter {
		return err
	}
	if err := vo.Standing.Update(func(s *QuorumState) { s.Arbiter, s.Version = spec, x.Version }); err != nil {
		return err
	}
	vo.Renew()
	return nil
}

func (vo *Votes) openArbiterSetting(ctx context.Context, text string) (arbiter.Spec, error) {
	var s Arbiter
	if text == "" {
		return arbiter.Spec{}, nil
	}
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		return arbiter.Spec{}, fmt.Errorf("decode the arbiter setting: %w", err)
	}
	spec := arbiter.Spec{Address: s.Address}
	if len(s.Sealed) == 0 {
		return spec, nil
	}
	key, err := vo.SealingKey(ctx, s.Key)
	if err != nil {
		return spec, err
	}
	b, err := key.Open(ArbiterSetting, s.Sealed)
	if err != nil {
		return spec, fmt.Errorf("decrypt the arbiter's secret: %w", err)
	}
	spec.Secret = string(b)
	return spec, nil
}

// Change applies one step of PlanVoters. When a cluster of two voters changes size, the voter that
// has not seen the change could win a tiebreak and continue alone. So Change first updates the
// arbiter to rule that out.
func (vo *Votes) Change(ctx context.Context, c raftlog.Change) error {
	end, err := vo.cache.change.lock(ctx)
	if err != nil {
		return fmt.Errorf("change the voters: an earlier change is still waiting for the arbiter: %w", err)
	}
	defer end()
	now := vo.Raft.Configuration().Voters()
	next := slices.DeleteFunc(slices.Clone(now), func(v string) bool {
		return v == c.ID && (c.Op == raftlog.OpDemote || c.Op == raftlog.OpRemove)
	})
	if c.Op == raftlog.OpAddVoter && !slices.Contains(next, c.ID) {
		next = append(next, c.ID)
	}
	if len(now) == 2 && len(next) != 2 {
		x, st, id := vo.Setting(ArbiterSetting), vo.Standing.Get(), vo.Self()
		outdated, unknown := vo.arbiterVersions(now, x.Version)
		if outdated || unknown && !vo.needsNoReport(ctx, st) {
			return errors.New("change the voters: not all voters have saved the current arbiter setting yet")
		}
		if st.Arbiter.Address != "" {
			want := race.Standing(id.Cluster, vo.recordName(id.Node), st.Incarnation, len(next), false)
			if len(next) == 1 && next[0] != id.Node {
				want = race.Standing(id.Cluster, id.Node, st.Incarnation, 3, false)
			}
			if err := vo.Sync(ctx, st.Arbiter, want); err != nil {
				return fmt.Errorf("update the arbiter before changing the voters "+
					"(to stop using the arbiter, run clusteradm quorum two-node --off): %w", err)
			}
		}
	}
	defer vo.cache.changes.Add(1)
	return vo.step(ctx, c)
}

// needsNoReport reports whether a pair may change without a report of the other voter, which may be
// evicted. A record is opened only after both voters have reported its arbiter. The barrier tells the
// voter of its eviction. Otherwise it could miss the change too, and claim the record before that is updated.
func (vo *Votes) needsNoReport(ctx context.Context, st QuorumState) bool {
	return vo.cache.status(st.Arbiter.Address).IsReady() && vo.Raft.Barrier(ctx) == nil
}

// Ready reports whether both voters have saved the current arbiter setting, and its record is open.
func (vo *Votes) Ready() bool {
	outdated, unknown := vo.arbiterVersions(vo.Raft.Configuration().Voters(), vo.Setting(ArbiterSetting).Version)
	return !outdated && !unknown && vo.Status(true).IsReady()
}

// TiebreakTime returns how long after the expiry of its lease a node has won an undelayed tiebreak, at the
// latest.
func (vo *Votes) TiebreakTime() time.Duration {
	return vo.Config.Times().TTL/2 + vo.Rules.Patience(detect.Member{}) + 3*time.Second
}

// Status returns the state of the arbiter for status output, or nil if there is no arbiter.
func (vo *Votes) Status(leads bool) *api.Arbiter {
	var s Arbiter
	if x := vo.Setting(ArbiterSetting); x.Value == "" || json.Unmarshal([]byte(x.Value), &s) != nil {
		return nil
	}
	if !leads {
		return &api.Arbiter{Address: s.Address, State: api.ArbiterUnknown}
	}
	return vo.cache.status(s.Address)
}

// Check returns an error if this node cannot use the arbiter for this cluster.
func (vo *Votes) Check(ctx context.Context, spec arbiter.Spec) error {
	a, err := vo.arbiterOf(spec, checkSession)
	if err != nil {
		return api.Errorf(api.CodeUsage, "clusteradm quorum two-node --help", "%v", err)
	}
	defer a.Close()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	me := vo.Self().Node
	h, err := a.Home(ctx)
	if err != nil {
		return api.Errorf(api.CodeRefused, "check that the arbiter is running and reachable from this node",
			"%s cannot use the arbiter: %v", me, err)
	}
	// The winner of a tiebreak has no lease until it has won, and its watchdog must not reset it
	// during that time.
	t := vo.Config.Times()
	if need := vo.TiebreakTime(); vo.Config.Watchdog.Device != "" && t.TOrphan < need {
		return api.Errorf(api.CodeRefused,
			fmt.Sprintf("set lease.t_orphan = %q in clusterd.toml on both nodes", need.Round(time.Second)),
			"the watchdog resets %s %v after its lease expires, but a tiebreak can take up to %v", me, t.TOrphan, need)
	}
	const third = "use a third machine, or a LUN of another storage system"
	const sameNode = "the arbiter %s is on cluster node %s and would fail together with that node"
	here, err := arbiter.Machine()
	if err != nil {
		return err
	}
	if h.Machine == here {
		return api.Errorf(api.CodeRefused, third, sameNode, spec.Address, me)
	}
	ips, err := net.DefaultResolver.LookupHost(ctx, h.Host)
	if err != nil {
		return api.Errorf(api.CodeRefused, "", "%s cannot resolve the arbiter's host name: %v", me, err)
	}
	if h.AltHost != "" {
		alts, _ := net.DefaultResolver.LookupHost(ctx, h.AltHost) // the arbiter has responded at one address
		ips = append(ips, alts...)
	}
	var on, disk string
	vo.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			for _, ad := range append([]string{r.Addresses.API, r.Addresses.Raft, r.Addresses.Gossip, r.Addresses.Alt},
				r.LoginAddresses()...) {
				if slices.Contains(ips, localnode.WithoutPort(ad)) || localnode.WithoutPort(ad) == h.Host {
					on = r.Name
				}
			}
		}
		for _, x := range v.Storage.State().ListVolumes() {
			if slices.ContainsFunc(h.Disks, func(d string) bool { return strings.EqualFold(d, x.Identity.NAA) }) {
				disk = x.Name
			}
		}
	})
	switch {
	case disk != "":
		return api.Errorf(api.CodeRefused, third,
			"the arbiter LUN is volume %s of this cluster and would be unavailable without quorum", disk)
	case on != "":
		return api.Errorf(api.CodeRefused, third, sameNode, spec.Address, on)
	}
	if _, err := a.Read(ctx); err != nil {
		return api.Errorf(api.CodeRefused, third, "%s cannot use the arbiter: %v", me, err)
	}
	return nil
}

func (vo *Votes) step(ctx context.Context, c raftlog.Change) error {
	switch c.Op {
	case raftlog.OpAddNonvoter:
		return vo.Raft.AddNonvoter(ctx, c.ID, c.Address)
	case raftlog.OpAddVoter:
		return vo.Raft.AddVoter(ctx, c.ID, c.Address)
	case raftlog.OpDemote:
		return vo.Raft.Demote(ctx, c.ID)
	case raftlog.OpRemove:
		return vo.Raft.Remove(ctx, c.ID)
	case raftlog.OpTransfer:
		return vo.Raft.LeadershipTransfer(ctx, c.ID)
	}
	return fmt.Errorf("unknown voter change %q", c.Op)
}

// These users of an arbiter run concurrently, so each has its own arbiter.Options.Session.
const (
	recordSession uint16 = iota
	probeSession
	checkSession
)

// arbiterOf opens the arbiter that s specifies.
func (vo *Votes) arbiterOf(s arbiter.Spec, session uint16) (arbiter.Arbiter, error) {
	id := vo.Self()
	iqn := vo.Config.ISCSI.InitiatorName
	if iqn == "" {
		iqn = vo.Config.ISCSI.IQNPrefix + ":node." + id.Node
	}
	return arbiter.Open(s, arbiter.Options{Cluster: id.Cluster, Initiator: iqn, Clock: vo.Clock, Session: session})
}

// Ask returns the record at the arbiter. If s is not nil, it first applies that compare-and-swap.
func (vo *Votes) Ask(ctx context.Context, spec arbiter.Spec, s *race.Swap) (*race.Record, error) {
	return vo.ask(ctx, spec, recordSession, s)
}

// Probe reads the record at the arbiter, without disturbing a concurrent Ask.
func (vo *Votes) Probe(ctx context.Context, spec arbiter.Spec) error {
	_, err := vo.ask(ctx, spec, probeSession, nil)
	return err
}

func (vo *Votes) ask(ctx context.Context, spec arbiter.Spec, session uint16, s *race.Swap) (*race.Record, error) {
	a, err := vo.arbiterOf(spec, session)
	if err != nil {
		return nil, err
	}
	defer a.Close()
	ctx, cancel := context.WithTimeout(ctx, vo.Config.Times().TTL)
	defer cancel()
	var rec race.Record
	if s == nil {
		rec, err = a.Read(ctx)
	} else {
		rec, err = a.Swap(ctx, s.Old, s.New)
	}
	if err != nil {
		return nil, err
	}
	return &rec, nil
}
