package verbs

import (
	"context"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
)

// writeIO prints the I/O counters and latencies on separate lines.
func writeIO(w io.Writer, i *api.IOStats, indent string) {
	fmt.Fprintf(w, "%scommands %d, in progress %d, aborted %d, unmaps %d\n", indent, i.Commands, i.InProgress,
		i.Aborted, i.Unmaps)
	fmt.Fprintf(w, "%sread %s in %d commands, wrote %s in %d commands\n", indent, size.Format(clamp(i.ReadBytes)),
		i.Reads, size.Format(clamp(i.WriteBytes)), i.Writes)
	var errs []string
	for _, k := range slices.Sorted(maps.Keys(i.Errors)) {
		errs = append(errs, fmt.Sprintf("%s %d", clean(k), i.Errors[k]))
	}
	if len(errs) > 0 {
		fmt.Fprintf(w, "%sfailed commands: %s\n", indent, strings.Join(errs, ", "))
	}
	for _, op := range []string{"read", "write", "other"} {
		if h := i.Latency[op]; h.Count() > 0 {
			fmt.Fprintf(w, "%s%s latency: mean %s, p50 %s, p99 %s, max below %s\n", indent, op, formatLatency(h.Mean()),
				formatLatency(h.Quantile(0.5)), formatLatency(h.Quantile(0.99)), formatLatency(h.Quantile(1)))
		}
	}
}

// lunShown is the document of lun show.
type lunShown struct {
	api.LUN
	Reservation *api.Reservation `json:"reservation,omitempty"` // of the volume; nil if no initiator is registered
	Stats       []api.LUNStats   `json:"stats"`                 // from each serving node that responded
}

func (a *app) lunShowCmd() *cobra.Command {
	var under string
	show := a.verb("show VOLUME|IQN/LUN [LUN]", "Show a LUN with its reservations and I/O statistics",
		func(ctx context.Context, args []string) error {
			l, err := get(ctx, a, api.RouteListLUNs)
			if err != nil {
				return err
			}
			shown, err := pickLUN(l.Items, "show", strings.Join(args, "/"), under)
			if err != nil {
				return err
			}
			st, err := call(ctx, a, api.RouteGetStats, api.StatsQuery{})
			if err != nil {
				return err
			}
			s := lunShown{LUN: shown, Stats: []api.LUNStats{}}
			rs, err := get(ctx, a, api.RouteListReservations)
			if err != nil {
				return err
			}
			if k := slices.IndexFunc(rs.Items, func(r api.Reservation) bool { return r.Volume == s.Volume }); k >= 0 {
				s.Reservation = &rs.Items[k]
			}
			for _, node := range st.Nodes {
				if node.Error != "" {
					fmt.Fprintf(a.Err, "note: %s does not respond: %s\n", clean(node.Node), clean(node.Error))
				}
				for _, x := range node.LUNs {
					if x.Target == shown.Target && x.LUN == shown.LUN {
						s.Stats = append(s.Stats, x)
					}
				}
			}
			if a.format == "json" || a.format == "yaml" {
				return a.writeObject(a.Out, "LUN", s)
			}
			v := lunView()
			v.more = func(w io.Writer, _ *app, _ api.LUN) {
				if s.Reservation != nil {
					writeReservation(w, s.Reservation)
				}
				for i := range s.Stats {
					x := &s.Stats[i]
					fmt.Fprintf(w, "\nI/O on %s since its storage worker started (%d sessions):\n", clean(x.Node), x.Sessions)
					writeIO(w, &x.IOStats, "  ")
				}
			}
			return printOne(a, s.LUN, v)
		})
	show.Flags().StringVar(&under, "target", "", "select the LUN in this target, if the volume has several LUNs")
	_ = show.RegisterFlagCompletionFunc("target", a.targets())
	show.ValidArgsFunction = complete(a, api.RouteListLUNs, lunName)
	return show
}

func (a *app) sessionShowCmd(v view[api.Session]) *cobra.Command {
	show := a.verb("show NODE TSIH", "Show the negotiated parameters and I/O statistics of a session",
		func(ctx context.Context, args []string) error {
			tsih, err := parseTSIH("session show", args[1])
			if err != nil {
				return err
			}
			l, err := call(ctx, a, api.RouteListSessions, api.SessionQuery{})
			if err != nil {
				return err
			}
			i := slices.IndexFunc(l.Items, func(s api.Session) bool { return s.Node == args[0] && s.TSIH == tsih })
			if i < 0 {
				return api.Errorf(api.CodeNotFound, "clusteradm session list -o wide",
					"session show: node %s has no session with TSIH %d", args[0], tsih)
			}
			v.more = func(w io.Writer, _ *app, s api.Session) {
				if len(s.Params) > 0 {
					fmt.Fprintln(w, "\nnegotiated parameters:")
					for _, k := range slices.Sorted(maps.Keys(s.Params)) {
						fmt.Fprintf(w, "  %s=%s\n", clean(k), clean(s.Params[k]))
					}
				}
				if s.IO != nil {
					fmt.Fprintln(w, "\nI/O statistics:")
					writeIO(w, s.IO, "  ")
					fmt.Fprintf(w, "  PDUs: %d with digest errors, %d retransmitted, %d rejected\n", s.DigestErrors,
						s.Retransmits, s.Rejects)
				}
			}
			return printOne(a, l.Items[i], v)
		})
	show.ValidArgsFunction = complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	return show
}

func parseTSIH(verb, s string) (uint16, error) {
	n, err := parseNumber(s, 1, math.MaxUint16)
	if err != nil {
		return 0, usagef("clusteradm session list -o wide", "%s: invalid TSIH %q: must be between 1 and 65535", verb, s)
	}
	return uint16(n), nil
}
