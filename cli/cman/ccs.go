package cman

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config/clusterconf"
)

const dumpUsage = `Usage:

ccs_config_dump [options]

Options:
  -h               Print this help, then exit
  -V               Print program version information, then exit
  -r               Ignored: the running configuration is always shown
`

// ccsConfigDump implements ccs_config_dump(8), which prints the cluster configuration as a
// cluster.conf. It omits secrets. clusteradm config export --secrets includes them.
func (a *App) ccsConfigDump(args []string) int {
	opts, err := a.parseOptions("hVnC:r", args)
	if err != nil {
		fmt.Fprintln(a.Err, err)
		fmt.Fprint(a.Err, dumpUsage)
		return exitValidate
	}
	if a.printHelpOrVersion(opts, dumpUsage, "ccs_config_dump version") {
		return 0
	}
	d, err := call(a, api.RouteExportClusterConf, api.ClusterConfQuery{})
	if err != nil {
		return a.requestFailed(err)
	}
	fmt.Fprint(a.Out, d.Text)
	return 0
}

const ccsToolUsage = `Usage: ccs_tool [options] <command>

Options:
  -h               Print this help, then exit
  -V               Print program version information, then exit

Commands:
  lsnode [-c <file>]     List nodes
  lsfence [-c <file>]    List fence devices
  update, addnode, delnode, addfence, delfence, create
                         Not supported; prints the clusteradm command to use instead
`

// ccsTool implements the read-only commands of ccs_tool(8). Without a file, it shows the running
// cluster.
func (a *App) ccsTool(args []string) int {
	opts, err := a.parseOptions("hVc:vCF", args)
	if err != nil {
		return a.usage(err)
	}
	if a.printHelpOrVersion(opts, ccsToolUsage, "ccs_tool") {
		return 0
	}
	op, file := "", ""
	for _, o := range opts {
		switch o.Short {
		case 'c':
			file = o.Arg
		case 0:
			if op == "" {
				op = o.Arg
			}
		}
	}
	next := map[string]string{
		"update":   "clusteradm config import FILE",
		"addnode":  "clusteradm token create, then clusteradm join HOST:PORT on the new node",
		"delnode":  "clusteradm leave, on the node, or clusteradm node remove NODE",
		"addfence": "clusteradm fence device add NAME AGENT --set NAME=VALUE",
		"delfence": "clusteradm fence device rm NAME", "create": "clusteradm init NAME",
	}[op]
	switch {
	case next != "":
		return a.refuse(next, "editing cluster.conf is not supported: the configuration is stored in the cluster state")
	case op != "lsnode" && op != "lsfence":
		fmt.Fprint(a.Err, ccsToolUsage)
		return 1
	}
	var text []byte
	if file != "" {
		if text, err = readFile(file); err != nil {
			return a.die("Unable to open %s: %v", clean(file), err)
		}
	} else {
		d, err := call(a, api.RouteExportClusterConf, api.ClusterConfQuery{})
		if err != nil {
			return a.requestFailed(err)
		}
		file, text = "the cluster", []byte(d.Text)
	}
	c, _, err := clusterconf.Parse(file, text, clusterconf.Options{Lenient: true})
	if err != nil {
		return a.die("%v", err)
	}
	if op == "lsfence" {
		fmt.Fprintln(a.Out, "Name             Agent")
		for _, d := range c.Devices {
			fmt.Fprintf(a.Out, "%-16s %s\n", clean(d.Name), clean(d.Agent))
		}
		return 0
	}
	fmt.Fprintf(a.Out, "\nCluster name: %s, config_version: %d\n\n", clean(c.Name), c.Version)
	if c.Cman.Multicast != "" {
		fmt.Fprintf(a.Out, "Multicast address for cluster: %s\n\n", clean(c.Cman.Multicast))
	}
	fmt.Fprintln(a.Out, "Nodename                        Votes Nodeid Fencetype")
	for _, n := range c.Nodes {
		how := ""
		if len(n.Methods) > 0 && len(n.Methods[0].Uses) > 0 {
			how = n.Methods[0].Uses[0].Device
		}
		fmt.Fprintf(a.Out, "%-32s %3d  %3d    %s\n", clean(n.Name), n.Votes, n.ID, clean(how))
	}
	return 0
}
