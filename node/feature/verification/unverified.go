package verification

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// unverifiedByNode holds the blocks of one volume that each node has accepted without verification.
type unverifiedByNode map[string]integrity.Unverified

// unverifiedBlocks holds what the nodes have reported, by the UUID of the volume. A resync copies the
// blocks to the other replicas, so the problem must outlast the replica that has accepted them.
var unverifiedBlocks = setting.Key[map[string]unverifiedByNode]{Name: policy.UnverifiedSetting}

// reportedUnverified returns what the nodes with a lease currently report for a volume.
func reportedUnverified(p *status.LeaseInput, v *storage.Volume) unverifiedByNode {
	var out unverifiedByNode
	if !v.Integrity {
		return nil
	}
	for _, node := range v.Config.Members() {
		l := p.Leases[node]
		if r := l.Report(v.Config.UUID); l.Left > 0 && r != nil && r.Checks != nil && r.Checks.Unverified.Blocks > 0 {
			out = out.with(unverifiedByNode{node: r.Checks.Unverified})
		}
	}
	return out
}

// with returns u updated with newer reports.
func (u unverifiedByNode) with(newer unverifiedByNode) unverifiedByNode {
	if len(newer) == 0 {
		return u
	}
	out := unverifiedByNode{}
	maps.Copy(out, u)
	maps.Copy(out, newer)
	return out
}

// keeper returns a node that has kept the other version of some blocks, or "".
func (u unverifiedByNode) keeper() string {
	for _, node := range slices.Sorted(maps.Keys(u)) {
		if u[node].Kept > 0 {
			return node
		}
	}
	return ""
}

// recordUnverified commits the unverified blocks that the nodes report. It queues a verification of a
// volume whose blocks were accepted without a comparison of its replicas.
func (m *Verifier) recordUnverified(ctx context.Context) {
	_, err := unverifiedBlocks.Update(ctx, m.Host, func(all *map[string]unverifiedByNode) error {
		p, next := m.catalog.ReplicaInput(), map[string]unverifiedByNode{}
		var uncompared []string
		for id, v := range p.Storage.Volumes {
			reported := reportedUnverified(&p.LeaseInput, v)
			for node, u := range reported {
				if u.Uncompared && u.Blocks != (*all)[id][node].Blocks {
					uncompared = append(uncompared, id)
				}
			}
			if u := (*all)[id].with(reported); len(u) > 0 {
				next[id] = u
			}
		}
		if len(next)+len(*all) > 0 { // an empty map would replace a setting that was never set
			*all = next
		}
		return m.queueVerifications(ctx, uncompared, "a crash left too much in doubt to compare it before the replica was used")
	})
	if err != nil && ctx.Err() == nil {
		m.Log.Warn("cannot record the unverified blocks of volumes", zap.Error(err))
	}
}

// unverifiedProblems returns one problem for each volume that has unverified blocks.
func (m *Verifier) unverifiedProblems(p status.View) (out []api.Problem) {
	recorded, _ := unverifiedBlocks.Get(m.Host) // recordUnverified logs a setting that cannot be decoded
	for id, v := range p.Storage.Volumes {
		if u := recorded[id].with(reportedUnverified(&p.LeaseInput, v)); len(u) > 0 {
			x := unverifiedProblem(v.Name, u)
			if node := u.keeper(); node != "" && !slices.Contains(v.Config.Members(), node) {
				x.Action = "check the filesystem or database on the volume, and accept the current blocks; the kept ones have left " +
					"with the replica on " + node + ", so to read them, adopt that set-aside replica and restore them there"
			} else if others := v.Config.Others; len(others) > 0 {
				x.Action = "if possible, let the replica on " + others[0].Node + " resync first, because it may have the intact blocks; " +
					"then " + x.Action
			}
			out = append(out, x)
		}
	}
	slices.SortFunc(out, func(a, b api.Problem) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// unverifiedProblem returns advice if nothing contradicts the accepted blocks, because every write that
// a crash interrupts leaves such a block.
func unverifiedProblem(volume string, all unverifiedByNode) api.Problem {
	node := cmp.Or(all.keeper(), slices.Min(slices.Collect(maps.Keys(all))))
	u := all[node]
	accept := func(blocks string) string { return advice.Run("volume verify %s --accept %s", volume, blocks) }
	x := api.Problem{Code: api.ProblemVolumeBlocksUnverified, Kind: "volume", Name: volume, Severity: api.HealthOK,
		What: "volume " + volume + " has blocks that could not be verified after a crash",
		Cause: fmt.Sprintf("%d blocks of 4 KiB on %s did not match their checksums, for example at the offsets %v; "+
			"an interrupted write causes that, but so does damage", u.Blocks, node, u.Offsets),
		Action:  "check the filesystem or database on the volume, and then accept the blocks",
		Command: accept(ipc.AcceptCurrent)}
	if u.Kept > 0 {
		x.Code, x.Severity = api.ProblemVolumeBlocksDisputed, api.HealthDegraded
		x.What = "volume " + volume + " has two versions of some blocks"
		x.Cause = fmt.Sprintf("%d blocks of 4 KiB on %s did not match their checksums after a crash, for example at the "+
			"offsets %v; hosts read those blocks, and %s has kept the matching versions of another replica, "+
			"which may be older; an interrupted write causes that, but so does damage", u.Kept, node, u.Offsets, node)
		x.Action = "check the filesystem or database on the volume; if it is intact, accept the current blocks, " +
			"which erases the kept ones, and otherwise restore those with " + accept(ipc.AcceptKept) +
			"; until then, the cluster erases no snapshot or replica of the volume"
	}
	return x
}

// acceptUnverified ends the problem of a volume's unverified blocks with the version that an operator
// has chosen.
func (m *Verifier) acceptUnverified(ctx context.Context, who api.Principal, v *storage.Volume,
	q api.VolumeScrub) (api.Done, error) {
	if q != (api.VolumeScrub{Accept: q.Accept}) || q.Accept != ipc.AcceptCurrent && q.Accept != ipc.AcceptKept {
		return api.Done{}, api.Errorf(api.CodeUsage, "clusteradm volume verify --help",
			"invalid use of --accept: must be %s or %s, without --from, --force, --rate or --stop", ipc.AcceptCurrent, ipc.AcceptKept)
	}
	id := v.Config.UUID
	recorded, _ := unverifiedBlocks.Get(m.Host) // Update reports the error
	reported := reportedUnverified(&m.catalog.ReplicaInput().LeaseInput, v)
	all := recorded[id].with(reported)
	if all.keeper() != "" {
		if err := who.Require(api.RoleAdmin, "discard a version of the blocks of volume "+v.Name); err != nil {
			return api.Done{}, err
		}
	}
	text := "the current blocks of volume " + v.Name + " were accepted"
	if q.Accept == ipc.AcceptKept {
		if err := m.checkKeptRestorable(ctx, v, all, reported); err != nil {
			return api.Done{}, err
		}
		text = "the kept blocks of volume " + v.Name + " were restored, except those that hosts have overwritten since"
	}
	var done []string
	for _, node := range slices.Sorted(maps.Keys(all)) {
		s := ipc.Scrub{UUID: id, Accept: ipc.AcceptCurrent}
		if q.Accept == ipc.AcceptKept && node == v.Config.Primary {
			s.Accept = ipc.AcceptKept
		} else if q.Accept == ipc.AcceptKept && all[node].Kept > 0 {
			text += "; " + node + " has kept further blocks"
			continue
		}
		done = append(done, node)
		if reported[node].Blocks > 0 {
			if err := m.clearUnverified(ctx, v, node, s); err != nil {
				return api.Done{}, err
			}
		}
	}
	if len(done) == 0 {
		text = "volume " + v.Name + " has no unverified blocks"
	}
	if err := m.forgetUnverified(ctx, id, done); err != nil {
		return api.Done{}, err
	}
	return api.Done{APIVersion: api.Version, Index: m.Cluster().Index(), Message: text}, nil
}

// checkKeptRestorable returns an error unless the primary has kept blocks and no host uses the volume.
func (m *Verifier) checkKeptRestorable(ctx context.Context, v *storage.Volume, all, reported unverifiedByNode) error {
	switch node := reported.keeper(); {
	case all.keeper() == "":
		return api.Errorf(api.CodeConflict, "clusteradm status", "volume %s has no kept blocks", v.Name)
	case node == "":
		return api.Errorf(api.CodeConflict, advice.Run("volume status %s", v.Name),
			"cannot restore the kept blocks of volume %s: its replica on %s is offline or was removed", v.Name, all.keeper())
	case reported[v.Config.Primary].Kept == 0:
		return api.Errorf(api.CodeConflict, advice.Run("volume handover %s --to %s", v.Name, node),
			"cannot restore the kept blocks of volume %s: %s has them, but is not the primary", v.Name, node)
	case v.Withheld():
		return api.Errorf(api.CodeConflict, advice.Run("volume show %s", v.Name),
			"cannot restore the kept blocks of volume %s while it is being loaded or rolled back", v.Name)
	}
	host, err := m.catalog.LoggedInHost(ctx, v, "restore the kept blocks of volume "+v.Name)
	if err == nil && host != "" {
		return api.Errorf(api.CodeRefused, "clusteradm session list",
			"cannot restore the kept blocks of volume %s while %s is logged in to its target", v.Name, host)
	}
	return err
}

// clearUnverified sends a decision to a node, and waits until the node reports no unverified blocks.
func (m *Verifier) clearUnverified(ctx context.Context, v *storage.Volume, node string, s ipc.Scrub) error {
	if err := m.sendScrub(ctx, node, s); err != nil {
		return err
	}
	for {
		if r := m.Table.Leases()[node].Report(s.UUID); r != nil && r.Checks != nil && r.Checks.Unverified.Blocks == 0 {
			return nil
		}
		if m.Clock.Sleep(ctx, 20*time.Millisecond) != nil {
			return api.Errorf(api.CodeTimeout, advice.Run("volume status %s", v.Name),
				"node %s received the request, but did not confirm it in time; its clusterd log has any error", node)
		}
	}
}

func (m *Verifier) forgetUnverified(ctx context.Context, id string, nodes []string) error {
	_, err := unverifiedBlocks.Update(ctx, m.Host, func(all *map[string]unverifiedByNode) error {
		for _, node := range nodes {
			delete((*all)[id], node)
		}
		if len((*all)[id]) == 0 {
			delete(*all, id)
		}
		return nil
	})
	return err
}
