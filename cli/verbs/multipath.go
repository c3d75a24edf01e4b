package verbs

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/hostdisk"
)

// multipathConf is the dm-multipath configuration that Blockhouse LUNs need on a host that does not
// use disk attach.
const multipathConf = `# Blockhouse, for /etc/multipath/conf.d/blockhouse.conf
defaults {
	# Create a multipath device for every LUN with more than one path. Some distributions
	# default to "strict", which requires adding each LUN manually.
	find_multipaths yes
}
` + hostdisk.MultipathDevices

// iscsidConf makes a dead path fail within seconds. The target drops an unresponsive connection
// after 2 s, and a write may be retried on another path only after that. Therefore
// replacement_timeout must be at least 3 (docs/design/safety.md §4).
const iscsidConf = `# Blockhouse, for /etc/iscsi/iscsid.conf, with dm-multipath. Existing node records keep
# their settings. To update them, run: iscsiadm -m node -o update -n NAME -v VALUE
node.startup = automatic
node.session.timeo.replacement_timeout = 3
node.conn[0].timeo.noop_out_interval = 2
node.conn[0].timeo.noop_out_timeout = 2
`

// multipathText is the document of multipath conf.
type multipathText struct {
	Multipath string `json:"multipath"` // for multipath.conf
	ISCSID    string `json:"iscsid"`    // for iscsid.conf
}

func (a *app) multipathCmd() *cobra.Command {
	conf := a.verb("conf [multipath|iscsid]", "Print the recommended settings for multipath.conf and iscsid.conf",
		func(_ context.Context, args []string) error {
			t := multipathText{multipathConf, iscsidConf}
			if len(args) > 0 {
				switch args[0] {
				case "multipath":
					t.ISCSID = ""
				case "iscsid":
					t.Multipath = ""
				default:
					return usagef("clusteradm multipath conf",
						"multipath conf: invalid argument %q: must be multipath or iscsid", args[0])
				}
			}
			switch a.format {
			case "json", "yaml":
				return a.writeObject(a.Out, "MultipathConf", t)
			case "name":
				return usagef("", "multipath conf: -o name is not supported by this command")
			}
			gap := ""
			if t.Multipath != "" && t.ISCSID != "" {
				gap = "\n"
			}
			fmt.Fprint(a.Out, t.Multipath+gap+t.ISCSID)
			return nil
		})
	conf.Long = `Print the dm-multipath settings and the open-iscsi timeouts that allow a host to
survive the loss of a storage node without I/O errors. The command does not
connect to clusterd.`
	conf.Example = "  clusteradm multipath conf multipath > /etc/multipath/conf.d/blockhouse.conf"
	conf.ValidArgs = []string{"multipath", "iscsid"}
	return a.group(&cobra.Command{Use: "multipath", Short: "Print the multipath configuration for hosts"}, conf)
}
