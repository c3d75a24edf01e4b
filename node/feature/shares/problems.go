package shares

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

const (
	reportName     = "shares"
	reportInterval = 2 * time.Second
	// namedItems limits the names in one message.
	namedItems = 10
)

// nodeReport has the findings of a node's file servers, by service.
type nodeReport map[string]findings

// findings is what a file server has found. It is sent with each lease renewal, so it is short.
type findings struct {
	// Full lists the shares that have almost reached their quotas.
	Full []string `json:"full,omitempty"`
	// Unconverted and Unenforced are the fields of nasconf.FileStatus.
	Unconverted []string `json:"unconverted,omitempty"`
	Unenforced  []string `json:"unenforced,omitempty"`
	// Outdated is set if the file server is from release 0.3.0.
	Outdated bool `json:"outdated,omitempty"`
	// Unhealthy names the shares whose checks fail, and Failure describes the first failure.
	Unhealthy string `json:"unhealthy,omitempty"`
	Failure   string `json:"failure,omitempty"`
	// Undecryptable names the users whose passwords cannot be decrypted.
	Undecryptable string `json:"undecryptable,omitempty"`
	// ReadOnly describes the SMB clients that may not write, and Token lifts that restriction.
	ReadOnly string `json:"read_only,omitempty"`
	Token    string `json:"token,omitempty"`
}

// withHealth adds the problems of shares, and the records of their SMB clients, to the feature.
func (f *shares) withHealth(out feature.Feature) feature.Feature {
	var current atomic.Pointer[nodeReport]
	out.Name, out.Problems = reportName, f.problems
	out.WorkerRequests = feature.All(f.recordLastServer, ipc.ShareLastServer)
	out.NodeReport = func() any {
		if r := current.Load(); r != nil && len(*r) > 0 {
			return *r
		}
		return nil
	}
	out.Loops = append(out.Loops, func(ctx context.Context) {
		for f.Clock.Sleep(ctx, reportInterval) == nil {
			current.Store(new(reportOf(f.localStatus())))
		}
	})
	return out
}

func reportOf(servers statuses) nodeReport {
	out := nodeReport{}
	for name, s := range servers {
		found := findings{Full: s.Full, Undecryptable: nameSome(s.Undecryptable)}
		if failing := slices.Sorted(maps.Keys(s.Failures)); len(failing) > 0 {
			found.Unhealthy, found.Failure = nameSome(failing), service.Short(s.Failures[failing[0]])
		}
		if found.Outdated = s.Files == nil; !found.Outdated {
			found.Unconverted, found.Unenforced = s.Files.Unconverted, s.Files.Unenforced
		}
		if s.ReadOnly != nil {
			found.ReadOnly, found.Token = readOnlyText(s.ReadOnly), s.ReadOnly.Token
		}
		if found.Outdated || len(found.Full)+len(found.Unconverted)+len(found.Unenforced) > 0 ||
			found.Unhealthy+found.Undecryptable+found.ReadOnly != "" {
			out[name] = found
		}
	}
	return out
}

// nameSome lists the first names, and counts the others.
func nameSome(names []string) string { return advice.Abridge(names, namedItems) }

func readOnlyText(r *nashost.ReadOnly) string {
	who := "all SMB clients"
	if !r.All {
		who = "the SMB clients " + nameSome(convert(r.Clients, netip.Addr.String))
	}
	return who + " may only read, because they may have had files open when the data went back in time"
}

func acceptRestore(name, token string) string {
	return advice.Run("service edit %s --set nas:accept_restore=%s", name, token)
}

func (f *shares) problems(p status.View) (out []api.Problem) {
	if p.Stale {
		return nil // there is no quorum, which is reported separately
	}
	st := f.state()
	if f.conversionWaits(st) {
		out = adviseConversion(st)
	}
	for _, x := range st.List() {
		if x.IsNAS() && runs(x) {
			r, _ := lease.FeatureReport[nodeReport](p.Leases[x.Owner.Node], reportName) // a node without findings sends none
			out = append(out, problemsOf(st, x, r[x.Name])...)
		}
	}
	return out
}

func problemsOf(st *service.State, x *service.Service, found findings) (out []api.Problem) {
	add := func(p api.Problem) {
		p.Severity = api.HealthDegraded
		out = append(out, p)
	}
	for _, name := range found.Full {
		if s := st.Sharing.Shares[name]; s.Service == x.Name && s.Quota > 0 {
			add(api.Problem{Code: api.ProblemShareFull, Kind: "share", Name: name, What: "share " + name + " is full or almost full",
				Cause:  "it has used more than 85% of its quota of " + status.Bytes(s.Quota) + ", at which writes fail",
				Action: "raise the quota, or delete files", Command: advice.Run("share edit %s --quota SIZE", name)})
		}
	}
	for _, s := range nasconf.Sorted(st.Sharing.SharesOf(x.Name)) {
		if p, ok := allowProblem(s, found); ok && st.Sharing.WholeTree {
			add(p)
		}
	}
	if found.Unhealthy != "" {
		add(api.Problem{Code: api.ProblemServiceSharesUnhealthy, Kind: "service", Name: x.Name,
			What:    "new clients cannot open these shares of service " + x.Name + ": " + found.Unhealthy,
			Cause:   "on " + x.Owner.Node + ", " + found.Failure,
			Action:  "check the log in /run/blockhouse-nas on that node; if the node is at fault, move the service",
			Command: advice.Run("service move %s NODE", x.Name)})
	}
	if found.Undecryptable != "" {
		add(api.Problem{Code: api.ProblemServiceSharePassword, Kind: "service", Name: x.Name,
			What:    "service " + x.Name + " cannot use the SMB passwords of these users: " + found.Undecryptable,
			Cause:   x.Owner.Node + " cannot decrypt them",
			Action:  "if only that node lacks the key, move the service; otherwise set each of those passwords again",
			Command: "clusteradm share user edit USER --ask-password"})
	}
	if found.ReadOnly != "" && slices.ContainsFunc(slices.Collect(maps.Values(st.Sharing.SharesOf(x.Name))), servesSMB) {
		add(api.Problem{Code: api.ProblemServiceSMBReadOnly, Kind: "service", Name: x.Name,
			What: "service " + x.Name + " protects restored files from SMB clients", Cause: found.ReadOnly,
			Action:  "unmount the shares on those clients, and then confirm that, which restarts the file server",
			Command: acceptRestore(x.Name, found.Token)})
	}
	return out
}

// allowProblem returns the problem of a share whose grants do not hold for all files over NFS.
func allowProblem(s nasconf.Share, found findings) (p api.Problem, ok bool) {
	p = api.Problem{Code: api.ProblemShareAllowNotEnforced, Kind: "share", Name: s.Name,
		What: "over NFS, the allow list of share " + s.Name + " does not apply to all of its files"}
	switch {
	case len(s.Allow) == 0 || len(s.NFS) == 0:
	case found.Outdated:
		p.Cause, p.Action = "a file server from before the upgrade serves the share", "restart the service, which pauses its clients"
		p.Command = advice.Run("service restart %s", s.Service)
	case slices.Contains(found.Unconverted, s.Name) && !s.Convert:
		p.Cause = "the share is from release 0.3.0, and its conversion would cut off NFS users who get in only through their primary group"
		p.Action = "give each NFS user an account with the allowed groups, and then convert the share"
		p.Command = advice.Run("share edit %s --convert", s.Name)
	case slices.Contains(found.Unenforced, s.Name):
		p.Cause, p.Action = "the file server cannot update the permissions of some files", "follow the notices of the share"
		p.Command = advice.Run("share show %s", s.Name)
	}
	return p, p.Cause != ""
}

func servesSMB(s nasconf.Share) bool { return s.SMB }
