package lockspaces

import (
	"context"
	"net/netip"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// recordInitiators records the initiator names under which a node reaches this cluster's targets,
// so that its fence revokes them. joining is set if a program on the node is about to rely on a cluster lock.
func (lo *lockspaces) recordInitiators(ctx context.Context, node string, b ipc.LockspaceRequest, joining bool) (uint64, error) {
	if err := lo.checkActive(node, b.Incarnation); err != nil {
		return 0, err
	}
	lo.initiators.Store(node, b)
	var all *members.State
	var st *storage.State
	var withPrograms bool
	lo.Cluster().Read(func(v machines.View) {
		all, st, withPrograms = v.Members.State(), v.Storage.Shared(), joining || status.FencesPrograms(v)[node]
	})
	rec := all.Members[node]
	if rec == nil {
		return 0, lo.checkActive(node, b.Incarnation)
	}
	report := members.ReportInitiators{Node: node, Incarnation: b.Incarnation}
	var sessions []api.Session
	for _, l := range lo.Table.Leases() {
		if l.Left > 0 {
			sessions = append(sessions, l.Sessions...)
		}
	}
	report.Names, report.Elsewhere = compareWithTargets(rec, namesInUse(all, st, rec, b.Initiators),
		b.Initiators.Addresses, sessions, withPrograms)
	if !all.Changes(&report) {
		return lo.Cluster().Index(), nil
	}
	res, err := lo.Apply(ctx, report)
	if err != nil {
		return 0, err
	}
	lo.Log.Info("initiator names of a node recorded", zap.String("peer", node), zap.Strings("names", report.Names),
		zap.Strings("used_elsewhere", report.Elsewhere))
	return res.Index, res.Err
}

// recordProgramsBeforeJoin records the initiators outside a node's kernel before the node joins a lockspace of
// programs. The node repeats its report just before, unless it is not responsible for its machine's sessions. If the
// leader changes between those two requests, the node's next report records the names.
func (lo *lockspaces) recordProgramsBeforeJoin(ctx context.Context, node string, join ipc.LockspaceRequest) error {
	stored, _ := lo.initiators.Load(node)
	last, known := stored.(ipc.LockspaceRequest)
	if !known || last.Incarnation != join.Incarnation || !status.IsSpaceOfPrograms(join.Space) {
		return nil
	}
	_, err := lo.recordInitiators(ctx, node, last, true)
	return err
}

// namesInUse returns the sorted names other than its own under which a node's kernel is logged in to
// this cluster. If such a target is not a managed disk, which admits only known names, the result
// includes the configured names. A new login under one of those could otherwise give a fenced node
// a new path to the disk.
func namesInUse(all *members.State, st *storage.State, rec *members.Record, found *ipc.Initiators) (names []string) {
	managed := map[string]bool{} // by target
	for iqn := range st.Targets {
		managed[iscsi.NormalizeName(iqn)] = false
	}
	for _, v := range st.Volumes {
		if v.Disk != nil {
			managed[iscsi.NormalizeName(v.Disk.Target)] = true
		}
	}
	byHand := false
	for _, l := range found.Logins {
		if isManaged, ours := managed[l.Target]; ours {
			names, byHand = append(names, l.Initiator), byHand || !isManaged
		}
	}
	for _, name := range found.Configured {
		if byHand || all.Inherits(rec.Name, name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	own := iscsi.NormalizeName(rec.InitiatorName)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == own || name == "" })
}

// compareWithTargets checks a node's names against the sessions that the targets see. If withPrograms is set, it adds the
// names of the sessions from the node's addresses, which covers initiators outside the kernel. It
// also returns the node's names that have a session from another machine.
func compareWithTargets(rec *members.Record, reported, addresses []string,
	sessions []api.Session, withPrograms bool) (names, elsewhere []string) {
	own := iscsi.NormalizeName(rec.InitiatorName)
	names = slices.Clone(reported)
	for _, s := range sessions {
		name := iscsi.NormalizeName(s.Initiator)
		from, err := netip.ParseAddrPort(s.Address)
		if err != nil || s.Target == "" || name == "" || name == own {
			continue
		}
		ip := from.Addr().Unmap().WithZone("")
		switch {
		case slices.Contains(addresses, ip.String()), ip.IsLoopback() && s.Node == rec.Name:
			if withPrograms {
				names = append(names, name)
			}
		default:
			elsewhere = append(elsewhere, name)
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)
	elsewhere = slices.DeleteFunc(elsewhere, func(name string) bool {
		return !slices.Contains(names, name) && !slices.Contains(rec.OtherInitiators, name)
	})
	slices.Sort(elsewhere)
	return names, slices.Compact(elsewhere)
}
