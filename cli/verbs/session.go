package verbs

import (
	"context"
	"fmt"
	"net"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

func (a *app) sessionCmd() *cobra.Command {
	v := view[api.Session]{
		kind: "Session",
		name: func(s api.Session) string { return s.Node + " " + s.Target + " " + s.Initiator + " " + s.ISID },
		cols: []col[api.Session]{
			{head: "NODE", cell: func(s api.Session) string { return s.Node }},
			{head: "TARGET", cell: func(s api.Session) string {
				if s.Discovery || s.Target == "" {
					return "(discovery)"
				}
				return s.Target
			}},
			{head: "INITIATOR", cell: func(s api.Session) string { return s.Initiator }},
			{head: "ADDRESS", cell: func(s api.Session) string { return s.Address }},
			{head: "UP", right: true, cell: func(s api.Session) string { return a.ago(s.Since) }},
			{head: "READ", right: true, cell: func(s api.Session) string { return size.Format(clamp(s.ReadBytes)) }},
			{head: "WRITTEN", right: true, cell: func(s api.Session) string { return size.Format(clamp(s.WriteBytes)) }},
			{head: "COMMANDS", wide: true, right: true, cell: func(s api.Session) string {
				return strconv.FormatUint(s.Commands, 10)
			}},
			{head: "QD", wide: true, right: true, cell: func(s api.Session) string {
				return ofIO(s, func(i *api.IOStats) uint64 { return i.InProgress })
			}},
			{head: "FAILED", wide: true, right: true, cell: func(s api.Session) string {
				return ofIO(s, (*api.IOStats).Failed)
			}},
			{head: "CONNS", wide: true, right: true, cell: func(s api.Session) string {
				return strconv.Itoa(max(1, s.Connections))
			}},
			{head: "PORTAL", wide: true, cell: func(s api.Session) string { return dash(s.Local) }},
			{head: "USER", wide: true, cell: func(s api.Session) string { return dash(s.User) }},
			{head: "DIGESTS", wide: true, cell: func(s api.Session) string { return digests(s) }},
			{head: "ISID", wide: true, cell: func(s api.Session) string { return s.ISID }},
			{head: "TSIH", wide: true, right: true, cell: func(s api.Session) string { return strconv.Itoa(int(s.TSIH)) }},
		},
	}
	list := a.listVerb("list", "List the iSCSI sessions of every node", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListSessions)
		if err != nil {
			return err
		}
		if note := discoveryNote(l.Items); note != "" && a.format != "json" && a.format != "yaml" {
			fmt.Fprintln(a.Err, "note: "+note)
		}
		return printList(a, l, v)
	})
	kill := a.verb("kill NODE TSIH", "Close a session; its initiator may log in again",
		func(ctx context.Context, args []string) error {
			tsih, err := parseTSIH("session kill", args[1])
			if err != nil {
				return err
			}
			if err := a.confirm(ctx, "close session "+args[1]+" on "+args[0]+" and abort its commands"); err != nil {
				return err
			}
			d, err := call(ctx, a, api.RouteKillSession, api.SessionKill{Node: args[0], TSIH: strconv.Itoa(int(tsih))})
			if err != nil {
				return err
			}
			return a.printDone(d, "session "+args[1]+" on "+args[0]+" is closed")
		})
	kill.Long = `Close an iSCSI session and abort its commands. "session list -o wide" shows the
TSIH of each session.

Initiators log in again automatically. To keep an initiator out, first remove it
from the target's ACL with "clusteradm acl remove".`
	kill.ValidArgsFunction = complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	return a.group(&cobra.Command{Use: "session", Short: "Manage iSCSI sessions"}, list, a.sessionShowCmd(v), kill)
}

// ofIO formats an I/O counter, which only the session's own node knows. It returns "-" if the
// counters are missing.
func ofIO(s api.Session, f func(*api.IOStats) uint64) string {
	if s.IO == nil {
		return "-"
	}
	return strconv.FormatUint(f(s.IO), 10)
}

// digests formats a session's header digest and data digest.
func digests(s api.Session) string {
	if s.Params == nil {
		return "-"
	}
	return s.Params["HeaderDigest"] + "," + s.Params["DataDigest"]
}

func clamp(n uint64) int64 { return int64(min(n, 1<<63-1)) }

// manyDiscoverySessions is the number of discovery sessions at which a note is printed. An
// initiator normally sends one query and disconnects.
const manyDiscoverySessions = 16

// discoveryNote returns a note if many discovery sessions are open. The note names the address that
// has the most.
func discoveryNote(all []api.Session) string {
	from, n, most := map[string]int{}, 0, ""
	for _, s := range all {
		if !s.Discovery && s.Target != "" {
			continue
		}
		host, _, err := net.SplitHostPort(s.Address)
		if err != nil {
			host = s.Address
		}
		n++
		if from[host]++; from[host] > from[most] {
			most = host
		}
	}
	if n < manyDiscoverySessions {
		return ""
	}
	return fmt.Sprintf("%d discovery sessions are open, %d of them from %s", n, from[most], clean(most))
}
