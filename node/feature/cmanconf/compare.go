package cmanconf

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/fence/drive"
	"github.com/blockhouse-san/blockhouse/fence/plan"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	fences "github.com/blockhouse-san/blockhouse/node/feature/fencing"
)

// confImport compares a cluster.conf with the cluster. It only collects the differences, which are
// then either accepted as a whole or refused.
type confImport struct {
	conf    *clusterconf.Config
	lenient bool
	cluster string
	nodes   []members.Record
	voters  int
	devices []fencing.Device
	secrets map[string]map[string]string // by device name
	ways    map[string]fencing.Ways      // by node
	// metadata returns the metadata of a fence agent.
	metadata func(agent string) (*agent.Metadata, error)

	have map[string]*service.Service // the existing services

	imported map[string]settings.Value // the second addresses of earlier imports, by node
	resolve  func(name string) (ip string, err error)

	out         api.ClusterConfImported
	setAlts     []settings.Set
	setDevices  []confDevice
	setWays     []fencing.Ways
	setServices []service.Define
}

// confDevice is a fence device to store, with its secrets in cleartext.
type confDevice struct {
	fencing.Device
	secret map[string]string
}

func (c *confImport) note(line int, w clusterconf.Weight, what, format string, v ...any) {
	c.out.Notes = append(c.out.Notes,
		api.ClusterConfNote{Line: line, Weight: string(w), What: what, Text: fmt.Sprintf(format, v...)})
	c.out.Refused = c.out.Refused || w == clusterconf.Refused
}

// memberOf returns the member that corresponds to a clusternode. cman's node names are often fully
// qualified, while member names are often only the first label.
func (c *confImport) memberOf(name string) (members.Record, bool) {
	low := strings.ToLower(name)
	short, _, _ := strings.Cut(low, ".")
	var hits []members.Record
	for _, r := range c.nodes {
		if r.Name == low {
			return r, true
		}
		if first, _, _ := strings.Cut(r.Name, "."); first == short && (first == r.Name || short == low) {
			hits = append(hits, r)
		}
	}
	if len(hits) == 1 {
		return hits[0], true
	}
	return members.Record{}, false
}

// compare fills in c.out and the lists of changes to apply.
func (c *confImport) compare() {
	c.out.Notes, c.out.Changes, c.out.Missing = []api.ClusterConfNote{}, []api.ClusterConfChange{}, []string{}
	c.out.Cluster, c.out.Version = c.conf.Name, c.conf.Version
	in := clusterconf.Cluster{Initiators: map[string]bool{}, Voters: c.voters}
	for _, n := range c.conf.Nodes {
		r, ok := c.memberOf(n.Name)
		in.Initiators[n.Name] = ok && r.InitiatorName != ""
	}
	for _, n := range c.conf.Notes(in) {
		c.note(n.Line, n.Weight, n.What, "%s", n.Text)
	}
	if c.conf.Name != c.cluster {
		w := clusterconf.Refused
		text := "this cluster is named %s. If the file is meant for this cluster, change the name in the file; " +
			"filesystems with the lock table %s:NAME also need the new name"
		if strings.EqualFold(c.conf.Name, c.cluster) {
			w, text = clusterconf.Changed, "this cluster is named %s; filesystems with the lock table %s:NAME need the new name"
		}
		c.note(c.conf.Line(), w, "name="+c.conf.Name, text, c.cluster, c.conf.Name)
	}
	merged := map[string]fencing.Device{}
	for _, d := range c.devices {
		merged[d.Name] = d
	}
	for _, d := range c.conf.Devices {
		if d.Manual() {
			continue
		}
		if nd, ok := c.device(d); ok {
			merged[nd.Name] = nd
		}
	}
	if !c.out.Refused {
		c.methods(slices.Collect(maps.Values(merged)))
	}
	c.altAddresses()
	c.services()
	slices.SortStableFunc(c.out.Notes, func(a, b api.ClusterConfNote) int { return a.Line - b.Line })
}

// device compares one fence device.
func (c *confImport) device(d clusterconf.FenceDevice) (fencing.Device, bool) {
	what := "fence device " + d.Name
	refuse := func(format string, v ...any) (fencing.Device, bool) {
		c.note(d.Line, clusterconf.Refused, what, "%s", strings.TrimPrefix(fmt.Sprintf(format, v...), what+": "))
		return fencing.Device{}, false
	}
	program := path.Base(d.Agent)
	md, err := c.metadata(program)
	if err != nil {
		return refuse("cannot read the metadata of fence agent %s: %v. Install the agent on every node (%s)",
			program, err, distro.Local().Install("fence-agents"))
	}
	old, secrets := fencing.Device{}, map[string]string(nil)
	if i := slices.IndexFunc(c.devices, func(x fencing.Device) bool { return x.Name == d.Name }); i >= 0 {
		old, secrets = fences.SplitSecrets(c.devices[i], c.secrets[d.Name])
	}
	options := map[string]string{}
	for _, a := range d.Args {
		if md.Knows(md.Spelling(a.Name)) {
			options[a.Name] = a.Value
			continue
		}
		w, text := clusterconf.Refused, "%s has no such option (%s -o metadata lists its options); use --lenient to ignore it"
		if c.lenient {
			w, text = clusterconf.Ignored, "%s has no such option (%s -o metadata lists its options)"
		}
		c.note(d.Line, w, what+": "+a.Name, text, program, program)
	}
	// An exported file has no secrets, so an import never removes one.
	for k, v := range secrets {
		if !slices.ContainsFunc(d.Args, func(a clusterconf.Attr) bool { return md.Spelling(a.Name) == k }) &&
			old.Agent == program {
			options[k] = v
			c.note(d.Line, clusterconf.Kept, what+": "+k, "the file does not set this secret, so the current value is kept")
		}
	}
	nd, secret, err := fences.NewDevice(md, d.Name, program, options, slices.Collect(maps.Keys(secrets)))
	if err != nil {
		return refuse("%v", err)
	}
	nd.Executors, nd.Timeout = old.Executors, old.Timeout
	check := fencing.DeviceSet{Device: nd}
	if err := check.Validate(); err != nil {
		return refuse("%v", err)
	}
	ch := api.ClusterConfChange{Kind: "fence-device", Name: d.Name,
		Action: api.ActionAdd, Becomes: deviceText(nd, secret, secrets)}
	if old.Name != "" {
		ch.Action, ch.Was = api.ActionChange, deviceText(old, secrets, secrets)
		if old.Agent == nd.Agent && maps.Equal(old.Params, nd.Params) && maps.Equal(secrets, secret) &&
			slices.Equal(old.Actions, nd.Actions) {
			ch.Action = api.ActionNone
		}
	}
	c.out.Changes = append(c.out.Changes, ch)
	if ch.Action != api.ActionNone {
		c.setDevices = append(c.setDevices, confDevice{nd, secret})
	}
	return nd, true
}

// deviceText returns a one-line description of a device. For a secret it shows only whether the
// value changes.
func deviceText(d fencing.Device, secret, old map[string]string) string {
	s := []string{d.Agent}
	for _, k := range slices.Sorted(maps.Keys(d.Params)) {
		s = append(s, k+"="+d.Params[k])
	}
	for _, k := range slices.Sorted(maps.Keys(secret)) {
		word := "(secret)"
		if was, ok := old[k]; ok && was != secret[k] {
			word = "(changed secret)"
		}
		s = append(s, k+"="+word)
	}
	return strings.Join(s, " ")
}

// methods compares the fence methods of each node. devices are the devices as they will be after
// the import.
func (c *confImport) methods(devices []fencing.Device) {
	agents := map[string]string{}
	for _, d := range devices {
		agents[d.Name] = d.Agent
	}
	planned := maps.Clone(c.ways)
	if planned == nil {
		planned = map[string]fencing.Ways{}
	}
	seen := map[string]string{}
	for _, n := range c.conf.Nodes {
		r, ok := c.memberOf(n.Name)
		if !ok {
			c.out.Missing = append(c.out.Missing, n.Name)
			continue
		}
		if other, twice := seen[r.Name]; twice {
			c.note(n.Line, clusterconf.Refused, "node "+n.Name,
				"matches cluster member %s, but node %s in the file matches it too", r.Name, other)
			continue
		}
		seen[r.Name] = n.Name
		if r.Name != n.Name {
			c.note(n.Line, clusterconf.Changed, "node "+n.Name, "matches cluster member %s", r.Name)
		}
		if r.Index != n.ID {
			c.note(n.Line, clusterconf.Changed, fmt.Sprintf("nodeid=%d of %s", n.ID, n.Name),
				"the node ID in this cluster is %d, because IDs are assigned when nodes join", r.Index)
		}
		what := "fence methods of " + n.Name
		ms, _, err := plan.FromClusterConf(c.conf, n.Name)
		if err != nil {
			c.note(n.Line, clusterconf.Refused, what, "%v", err)
			continue
		}
		old := c.ways[r.Name]
		w := fencing.Ways{Node: r.Name, Off: old.Off, Changed: old.Changed}
		for i, x := range ms {
			if x.Kind != fencing.Agent {
				continue // manual confirmation needs no method
			}
			y := fencing.Way{Name: x.Name}
			for j, u := range x.Uses {
				plug := u.Plug
				if md, err := c.metadata(agents[u.Device]); err == nil && plug == "" && r.Name != n.Name &&
					md.Knows(md.Spelling("plug")) {
					plug = n.Name // cman's fenced passed the node's name from the file to the agent
				}
				if len(u.Params) == 0 {
					u.Params = nil
				}
				use, secret := fences.KeepPasswords(
					fencing.Use{Device: u.Device, Plug: plug, Params: u.Params, Action: string(u.Action), Delay: u.Delay}, old)
				for _, k := range secret {
					c.note(n.Methods[i].Uses[j].Line, clusterconf.Refused, what+": "+k,
						"is a secret: move it to the <fencedevice> element, whose secrets are stored encrypted")
				}
				y.Uses = append(y.Uses, use)
			}
			w.Ways = append(w.Ways, y)
		}
		check := fencing.WaysSet{Ways: w}
		if err := check.Validate(); err != nil {
			c.note(n.Line, clusterconf.Refused, what, "%v", err)
			continue
		}
		planned[r.Name] = w
		now, was := fences.MethodsOf(w).Order(), fences.MethodsOf(old).Order()
		ch := api.ClusterConfChange{Kind: "fence-methods", Name: r.Name, Action: api.ActionAdd, Becomes: now}
		if len(old.Ways) > 0 {
			ch.Action, ch.Was = api.ActionChange, was
		}
		if was == now {
			ch.Action = api.ActionNone
		}
		c.out.Changes = append(c.out.Changes, ch)
		if ch.Action != api.ActionNone {
			c.setWays = append(c.setWays, w)
		}
	}
	for _, r := range c.nodes {
		if !slices.ContainsFunc(c.conf.Nodes,
			func(n clusterconf.Node) bool { x, ok := c.memberOf(n.Name); return ok && x.Name == r.Name }) {
			c.note(c.conf.Line(), clusterconf.Kept, "member "+r.Name, "is not in the file and is left unchanged")
		}
	}
	// Nodes that are not in the file may also use the devices that it changes.
	for _, node := range slices.Sorted(maps.Keys(planned)) {
		if _, err := drive.PlanOf(planned[node], devices); err != nil {
			c.note(c.lineOf(node), clusterconf.Refused, "fence methods of "+node, "%v", err)
		}
	}
}

func (c *confImport) lineOf(node string) int {
	for _, n := range c.conf.Nodes {
		if r, ok := c.memberOf(n.Name); ok && r.Name == node {
			return n.Line
		}
	}
	return c.conf.Line()
}
