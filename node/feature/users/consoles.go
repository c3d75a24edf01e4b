package users

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// Each node reports the state of its console in its lease renewals. The leader records the reports
// in the cluster state, so that a node without quorum still knows the other consoles.

// reportName is the key of a report in a lease renewal.
const reportName = "web"

// report is the state of one node's console.
type report struct {
	// Address is the HOST:PORT that browsers connect to. It is empty if the node never serves the
	// console.
	Address     string             `json:"address,omitempty"`
	Error       string             `json:"error,omitempty"`
	Certificate api.WebCertificate `json:"certificate,omitzero"`
	// Overdue is when status begins to mention that the certificate expires.
	Overdue time.Time `json:"overdue,omitzero"`
}

var (
	recordedConsoles = setting.Key[map[string]report]{Name: "web.consoles"}
	// HostNames maps each added name to the node whose URL uses it, or to "".
	HostNames = setting.Key[map[string]string]{Name: "web.names"}
)

// maxNames limits the added host names, all of which are in the self-signed certificates.
const maxNames = 64

func (u *Users) nodeReport() any {
	if r := u.worker.report.Load(); r != nil {
		return r
	}
	return nil
}

func (u *Users) memberRecords() (all map[string]*members.Record) {
	u.Cluster().Read(func(v machines.View) { all = v.Members.State().Members })
	return all
}

func (u *Users) recordConsoles(ctx context.Context) {
	leases, known := u.Table.Leases(), u.memberRecords()
	_, err := recordedConsoles.Update(ctx, u, func(all *map[string]report) error {
		for node, seen := range leases {
			if r, ok := lease.FeatureReport[report](seen, reportName); ok && seen.Left > 0 {
				fsm.InitMap(all)
				(*all)[node] = r
			}
		}
		maps.DeleteFunc(*all, func(node string, r report) bool {
			return r.Address == "" || known[node] == nil || known[node].Status == members.Left
		})
		return nil
	})
	if err != nil && ctx.Err() == nil {
		u.Log.Info("cannot record the addresses of the web consoles; retrying", zap.Error(err))
	}
}

// names returns the added host names, sorted.
func (u *Users) names() []api.WebName {
	all, err := HostNames.Get(u)
	if err != nil {
		u.Log.Warn("cannot read the host names of the web console", zap.Error(err))
	}
	out := []api.WebName{}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		out = append(out, api.WebName{Name: name, Node: all[name]})
	}
	return out
}

// reports returns the last report of each node.
func (u *Users) reports() map[string]report {
	if !u.enabled() {
		return nil
	}
	all, err := recordedConsoles.Get(u)
	if err != nil {
		u.Log.Warn("cannot read the addresses of the web consoles", zap.Error(err))
	}
	fsm.InitMap(&all)
	delete(all, u.Self().Node) // the record may be from before the console was disabled
	if own := u.worker.report.Load(); own != nil && own.Address != "" {
		all[u.Self().Node] = *own
	}
	return all
}

// consoles returns the consoles that have sent the reports, sorted by node.
func (u *Users) consoles(all map[string]report) []api.WebConsole {
	out := []api.WebConsole{}
	if len(all) == 0 {
		return out
	}
	known, names := u.memberRecords(), u.names()
	for _, node := range slices.Sorted(maps.Keys(all)) {
		r := all[node]
		host, port, _ := net.SplitHostPort(r.Address) // the node has joined these two itself
		if i := slices.IndexFunc(names, func(n api.WebName) bool { return n.Node == node }); i >= 0 {
			host = names[i].Name
		}
		out = append(out, api.WebConsole{Node: node, URL: "https://" + strings.TrimSuffix(net.JoinHostPort(host, port), ":443"),
			Online: known[node] != nil && known[node].Active(), Error: r.Error, Certificate: r.Certificate})
	}
	return out
}

// status is served from the local state, because the response names the node that has responded.
func (u *Users) status(context.Context, api.Principal, api.None) (api.WebStatus, error) {
	return api.WebStatus{APIVersion: api.Version, Enabled: u.enabled(), Node: u.Self().Node, Stale: u.LeaseLeft() <= 0,
		Consoles: u.consoles(u.reports()), Names: u.names()}, nil
}

// publicAddress returns the address at which browsers reach this node's console.
func (u *Users) publicAddress() string {
	host, port, _ := net.SplitHostPort(u.Config.WebAddr()) // package config has validated it
	if host == "" || net.ParseIP(host).IsUnspecified() {
		host = u.ownHosts()[1]
	}
	return net.JoinHostPort(host, port)
}

// hosts returns the names and addresses of this node for its certificate, and all names that a
// request may have.
func (u *Users) hosts() (own, accepted []string) {
	hostname, _ := os.Hostname() // a node without one is still reachable under its other names
	own = append(u.ownHosts(), localnode.WithoutPort(u.publicAddress()), hostname)
	accepted = slices.Collect(maps.Keys(u.memberRecords()))
	for _, n := range u.names() {
		accepted = append(accepted, n.Name)
		if n.Node == "" || n.Node == u.Self().Node {
			own = append(own, n.Name)
		}
	}
	return canonicalHosts(own), canonicalHosts(slices.Concat(accepted, own, []string{"localhost"}))
}

// hostName matches a host name in lowercase. Like the name of a node, it may contain underscores.
var hostName = regexp.MustCompile(`^[a-z0-9_][a-z0-9_-]{0,62}(\.[a-z0-9_][a-z0-9_-]{0,62})*$`)

func canonicalHost(host string) string { return strings.TrimSuffix(strings.ToLower(host), ".") }

// canonicalHosts returns the valid names and addresses in hosts, sorted and without duplicates.
func canonicalHosts(hosts []string) (out []string) {
	for _, h := range hosts {
		if h = canonicalHost(h); hostName.MatchString(h) || net.ParseIP(h) != nil {
			out = append(out, h)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

func (u *Users) nameAdd(ctx context.Context, _ api.Principal, q api.WebName) (api.Done, error) {
	name := canonicalHost(q.Name)
	if _, err := netip.ParseAddr(name); err == nil {
		return api.Done{}, api.Errorf(api.CodeUsage, "", "%s is an IP address, and the web console accepts every IP address", name)
	}
	if len(name) > 253 || !hostName.MatchString(name) {
		return api.Done{}, api.Errorf(api.CodeUsage, "",
			"invalid host name %q: must be a name such as san.example.org, without a scheme, port or wildcard", q.Name)
	}
	if _, known := u.Record(q.Node); q.Node != "" && !known {
		return api.Done{}, api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", q.Node)
	}
	_, err := HostNames.Update(ctx, u, func(all *map[string]string) error {
		if _, exists := (*all)[name]; !exists && len(*all) >= maxNames {
			return api.Errorf(api.CodeRefused, "clusteradm web name remove NAME",
				"the web console already has %d names", maxNames)
		}
		fsm.InitMap(all)
		for other, node := range *all {
			if node == q.Node { // a node's URL has one name, and its previous name stays valid
				(*all)[other] = ""
			}
		}
		(*all)[name] = q.Node
		return nil
	})
	return httpapi.Done(fsm.Result{Index: u.Cluster().Index()}, err, "the web console accepts the name "+name)
}

func (u *Users) nameRemove(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
	name := canonicalHost(req.Name)
	_, err := HostNames.Update(ctx, u, func(all *map[string]string) error {
		if _, exists := (*all)[name]; !exists {
			return api.Errorf(api.CodeNotFound, "clusteradm web name list", "host name %q not found", name)
		}
		delete(*all, name)
		return nil
	})
	return httpapi.Done(fsm.Result{Index: u.Cluster().Index()}, err, "the name "+name+" is removed from the web console")
}

// problems returns only advice, because the console's state does not affect the storage.
func (u *Users) problems(status.View) (out []api.Problem) {
	reports := u.reports()
	for _, c := range u.consoles(reports) {
		p := api.Problem{Severity: api.HealthOK, Code: api.ProblemWebCertificate, Kind: "node", Name: c.Node,
			What:    "the certificate of the web console on node " + c.Node + " needs to be replaced",
			Action:  "replace the files, or select other files with clusteradm web cert set on " + c.Node,
			Command: "clusteradm web status"}
		switch cert := c.Certificate; {
		case !c.Online:
			continue
		case c.Error != "":
			p.Code, p.What, p.Cause = api.ProblemWebUnavailable, "node "+c.Node+" does not serve the web console", c.Error
			p.Action = "remove the cause, or change listen.web in clusterd.toml on " + c.Node + " and restart clusterd"
		case cert.Error != "":
			p.Cause = cert.Error
		case cert.File != "" && u.now().After(reports[c.Node].Overdue):
			p.Cause = cert.File + " is valid only until " + cert.Expires.UTC().Format(time.RFC3339)
			p.What += " by " + cert.Expires.UTC().Format(time.DateOnly) // status prints no cause for advice
		default:
			continue
		}
		out = append(out, p)
	}
	return out
}
