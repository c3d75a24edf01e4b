package verbs

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func fenceDeviceView() view[api.FenceDevice] {
	return view[api.FenceDevice]{
		kind: "FenceDevice",
		name: func(d api.FenceDevice) string { return d.Name },
		cols: []col[api.FenceDevice]{
			{head: "NAME", cell: func(d api.FenceDevice) string { return d.Name }},
			{head: "AGENT", cell: func(d api.FenceDevice) string { return d.Agent }},
			{head: "OPTIONS", cell: func(d api.FenceDevice) string {
				s := pairs(d.Params)
				if d.HasSecrets {
					s = append(s, "(secrets)")
				}
				return join(s)
			}},
			{head: "REACHABLE FROM", cell: func(d api.FenceDevice) string {
				if len(d.Executors) == 0 {
					return "all nodes"
				}
				return join(d.Executors)
			}},
			{head: "UNFENCE", wide: true, cell: func(d api.FenceDevice) string { return strconv.FormatBool(d.Unfence) }},
			{head: "ACTIONS", wide: true, cell: func(d api.FenceDevice) string { return join(d.Actions) }},
			{head: "TIMEOUT", wide: true, cell: func(d api.FenceDevice) string {
				if d.TimeoutNS == 0 {
					return "default"
				}
				return d.TimeoutNS.String()
			}},
		},
	}
}

func pairs(m map[string]string) []string {
	var out []string
	for k, v := range m {
		out = append(out, k+"="+v)
	}
	slices.Sort(out)
	return out
}

func fenceMethodsView() view[api.FenceMethods] {
	return view[api.FenceMethods]{
		kind: "FenceMethods",
		name: func(m api.FenceMethods) string { return m.Node },
		cols: []col[api.FenceMethods]{
			{head: "NODE", cell: func(m api.FenceMethods) string { return m.Node }},
			{head: "METHODS", cell: api.FenceMethods.Order},
			{head: "AFTER FENCING", cell: func(m api.FenceMethods) string {
				if m.Off {
					return "stays off"
				}
				return "restarts"
			}},
		},
	}
}

func fenceTestView(t api.FenceTested) view[api.FenceTestResult] {
	return view[api.FenceTestResult]{
		kind: "FenceTestResult",
		name: func(r api.FenceTestResult) string { return r.Method },
		cols: []col[api.FenceTestResult]{
			{head: "NODE", cell: func(api.FenceTestResult) string { return t.Node }},
			{head: "METHOD", cell: func(r api.FenceTestResult) string { return r.Method }},
			{head: "DEVICE", cell: func(r api.FenceTestResult) string { return dash(r.Device) }},
			{head: "OK", cell: func(r api.FenceTestResult) string { return strconv.FormatBool(r.OK) }},
			{head: "RESULT", cell: func(r api.FenceTestResult) string { return dash(strings.SplitN(r.Text, "\n", 2)[0]) }},
		},
	}
}

// keyValue splits NAME=VALUE.
func keyValue(cmd, s string) (string, string, error) {
	k, v, ok := strings.Cut(s, "=")
	if !ok || k == "" {
		return "", "", usagef("", "%s: invalid argument %q: must be NAME=VALUE", cmd, s)
	}
	return k, v, nil
}

func (a *app) fenceDeviceCmd() *cobra.Command {
	var (
		set, secret, from []string
		timeout           time.Duration
		replace           bool
	)
	devices := complete(a, api.RouteListFenceDevices, func(d api.FenceDevice) string { return d.Name })
	add := a.verb("add NAME AGENT", "Add a fence device", func(ctx context.Context, args []string) error {
		const cmd = "fence device add"
		q := api.FenceDeviceSet{Name: args[0], Agent: args[1], Params: map[string]string{}, Executors: from,
			TimeoutNS: timeout, Replace: replace}
		for _, s := range set {
			k, v, err := keyValue(cmd, s)
			if err != nil {
				return err
			}
			if secretInEveryRelease(k) {
				return usagef(advice.Run("fence device add %s %s --secret-file %s=FILE", args[0], args[1], k),
					"%s: %s is a secret and must be read from a file, "+
						"because every user of this host can read the command line", cmd, k)
			}
			if agent.Secret(k) {
				a.warn(k + " is a secret, and every user of this host can read the command line; use --secret-file instead")
			}
			q.Params[k] = v
		}
		for _, s := range secret {
			k, file, err := keyValue(cmd, s)
			if err != nil {
				return err
			}
			if q.Params[k], err = a.readSecret(ctx, cmd, file); err != nil {
				return err
			}
			if !secretInEveryRelease(k) {
				q.Secret = append(q.Secret, k)
			}
		}
		d, err := call(ctx, a, api.RouteSetFenceDevice, q)
		if err != nil && len(q.Secret) > 0 && strings.Contains(err.Error(), `unknown field "secret"`) {
			// The leader runs release 0.2.0, which accepted this command before the upgrade began.
			a.warn("the leader runs an older version that stores and shows these options in plain text: " +
				strings.Join(q.Secret, ", ") +
				"; repeat the command with --replace after the upgrade")
			q.Secret = nil
			d, err = call(ctx, a, api.RouteSetFenceDevice, q)
		}
		if err != nil {
			return err
		}
		return printOne(a, d, fenceDeviceView())
	})
	add.Long = `Add a fence device. AGENT is a ClusterLabs fence agent, such as fence_ipmilan.
Set its options with --set, using the names in its man page, and pass secrets
with --secret-file. The cluster reads the agent's metadata, so the agent must be
installed on the leader and on every node that will run it.

A device is not used until you add it to a node's fence methods with "clusteradm
fence method set".`
	f := add.Flags()
	f.StringArrayVar(&set, "set", nil, "set an option of the agent, as NAME=VALUE; may be repeated")
	f.StringArrayVar(&secret, "secret-file", nil,
		"read a secret option from a file, as NAME=FILE (- is standard input); may be repeated")
	f.StringSliceVar(&from, "from", nil, "run the agent only on these nodes, which can reach the device; may be repeated")
	f.DurationVar(&timeout, "timeout", 0, "time limit for one action of the agent (default 60s)")
	f.BoolVar(&replace, "replace", false, "replace an existing device with the same name")
	list := a.listVerb("list", "List the fence devices", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListFenceDevices)
		if err != nil {
			return err
		}
		return printList(a, l, fenceDeviceView())
	})
	rm := a.verb("rm NAME", "Remove a fence device", func(ctx context.Context, args []string) error {
		d, err := call(ctx, a, api.RouteDeleteFenceDevice, api.ByName{Name: args[0]})
		if err != nil {
			return err
		}
		return a.printDone(d, "fence device "+args[0]+" is deleted")
	})
	rm.ValidArgsFunction = devices
	return a.group(&cobra.Command{Use: "device", Short: "Manage fence devices"}, add, list,
		rm)
}

func (a *app) fenceMethodCmd() *cobra.Command {
	var off bool
	nodes := complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	set := a.verb("set NODE METHOD...", "Set the fence methods of a node", func(ctx context.Context, args []string) error {
		q := api.FenceMethods{Node: args[0], Off: off}
		for _, s := range args[1:] {
			m, err := parseMethod(s)
			if err != nil {
				return err
			}
			q.Methods = append(q.Methods, m)
		}
		m, err := call(ctx, a, api.RouteSetFenceMethods, q)
		if err != nil {
			return err
		}
		return printOne(a, m, fenceMethodsView())
	})
	set.Long = `Set the fence methods of a node. The methods are tried in the given order, and
the list is repeated until one method succeeds. Target-level fencing is always
tried first. Manual confirmation is always accepted. Each METHOD has this form:

  NAME=DEVICE[:PLUG][,DEVICE[:PLUG]...]

PLUG identifies the node on the device, for example by its outlet number. All
devices of a method must succeed. For a node with two power supplies, use
pdu=pdu1:4,pdu2:4. Both outlets are turned off before either is turned on again.`
	set.Args = cobra.MinimumNArgs(2)
	set.Flags().BoolVar(&off, "off", false, "leave the node powered off after fencing instead of restarting it")
	list := a.listVerb("list", "List the fence methods of each node", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListFenceMethods)
		if err != nil {
			return err
		}
		return printList(a, l, fenceMethodsView())
	})
	wipe := a.verb("clear NODE", "Remove all fence methods of a node", func(ctx context.Context, args []string) error {
		m, err := call(ctx, a, api.RouteSetFenceMethods, api.FenceMethods{Node: args[0]})
		if err != nil {
			return err
		}
		return printOne(a, m, fenceMethodsView())
	})
	set.ValidArgsFunction, wipe.ValidArgsFunction = nodes, nodes
	return a.group(&cobra.Command{Use: "method", Short: "Manage the fence methods of nodes"}, set, list, wipe)
}

// parseMethod parses NAME=DEVICE[:PLUG],….
func parseMethod(s string) (api.FenceMethod, error) {
	name, uses, err := keyValue("fence method set", s)
	if err != nil {
		return api.FenceMethod{}, err
	}
	m := api.FenceMethod{Name: name}
	for _, u := range strings.Split(uses, ",") {
		dev, plug, _ := strings.Cut(u, ":")
		if dev == "" {
			return m, usagef("clusteradm fence method set --help", "fence method set: method %q has an empty device name", s)
		}
		m.Uses = append(m.Uses, api.FenceUse{Device: dev, Plug: plug})
	}
	return m, nil
}

func (a *app) fenceRunCmd() *cobra.Command {
	var confirm, reason string
	var keep bool
	c := a.verb("run NODE", "Evict a running node and fence it", func(ctx context.Context, args []string) error {
		d, err := call(ctx, a, api.RouteRunFence,
			api.FenceRun{Node: args[0], Reason: reason, Confirm: confirm, KeepOut: keep, Operator: operator(a.Env)})
		if err != nil {
			return err
		}
		return a.printDone(d, "node "+args[0]+" is evicted and being fenced")
	})
	c.Long = `Evict a member from the cluster, and fence it like a failed node. Everything
that runs on the node is stopped. You must repeat the node's name with
--confirm.

If clusterd is still running on the node, the node rejoins automatically after
it has verified that it no longer uses any cluster storage. With --keep-out, the
node can rejoin only after "clusteradm fence unfence NODE".`
	c.Flags().StringVar(&confirm, "confirm", "", "confirm the action; the value must be the node's name")
	c.Flags().StringVar(&reason, "reason", "", "record this reason in the fence history")
	c.Flags().BoolVar(&keep, "keep-out", false, "prevent the node from rejoining until \"fence unfence\"")
	c.ValidArgsFunction = complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	return c
}

func (a *app) fenceTestCmd() *cobra.Command {
	c := a.verb("test NODE", "Test the fence devices of a node without fencing it",
		func(ctx context.Context, args []string) error {
			t, err := call(ctx, a, api.RouteTestFence, api.FenceTest{Node: args[0]})
			if err != nil {
				return err
			}
			l := api.List[api.FenceTestResult]{APIVersion: t.APIVersion, Kind: "FenceTestResultList", Items: t.Results}
			if err := printList(a, l, fenceTestView(t)); err != nil {
				return err
			}
			if !t.OK {
				return api.Errorf(api.CodeInternal, "clusteradm fence device list",
					"at least one fence method of %s failed the test", t.Node)
			}
			return nil
		})
	c.ValidArgsFunction = complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	return c
}

// secretInEveryRelease reports whether every release takes a fence option of this name for a secret.
// Release 0.4.0 accepts a passphrase on the command line, and encrypts it only if the request lists it.
func secretInEveryRelease(option string) bool {
	return agent.Secret(strings.ReplaceAll(strings.ToLower(option), "passphrase", ""))
}
