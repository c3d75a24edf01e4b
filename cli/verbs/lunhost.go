package verbs

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// targetForHostSteps returns the target for printHostSteps, or nil if the output format has no
// steps or the target cannot be read. The request that creates the LUN reports the cause.
func (a *app) targetForHostSteps(ctx context.Context, name string) *api.Target {
	if a.format != "table" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	t, err := call(ctx, a, api.RouteGetTarget, api.OfTarget[api.None]{IQN: name})
	if err != nil {
		return nil
	}
	return &t
}

// printHostSteps prints a new LUN of the target t, and the commands with which a Linux host uses
// the LUN through a failover. webui/app/actions/hoststeps.ts has the same commands for the console.
func printHostSteps(w io.Writer, l api.LUN, t *api.Target) {
	line := func(format string, v ...any) { fmt.Fprintln(w, clean(fmt.Sprintf(format, v...))) }
	line("volume %s is LUN %d of %s", l.Volume, l.LUN, l.Target)
	if t == nil || len(l.URLs) == 0 {
		line("next: %s", advice.Run("lun show %s", lunName(l)))
		return
	}
	if admitsNone(t.ACL) && t.ACL.Closed {
		line("the ACL of the target is closed; run %s", nextForTarget(*t))
	} else if admitsNone(t.ACL) {
		line("the target admits no host yet; run %s", advice.Run("acl add %s INITIATOR", l.Target))
	}
	if len(t.Incoming) > 0 {
		line("the target requires CHAP; set node.session.auth.* in the host's /etc/iscsi/iscsid.conf first")
	}

	// The first URL has the floating address, or else the address of a node.
	portal, _, _ := strings.Cut(strings.TrimPrefix(l.URLs[0], "iscsi://"), "/")
	node, device := advice.Shell("iscsiadm -m node -T %s -p %s", l.Target, portal), "/dev/disk/by-id/scsi-"+l.WWID
	if len(t.Addresses) > 0 {
		line("next: run these commands as root on a host with open-iscsi")
	} else {
		node, device = advice.Shell("iscsiadm -m node -T %s", l.Target), hostdisk.DevicePath(l.WWID)
		line("hosts need multipath to survive a failover, unless you run %s",
			advice.Run("target address %s ADDRESS/PREFIX", l.Target))
		line("next: on a host with open-iscsi and multipath-tools, save the output of \"clusteradm multipath conf multipath\"")
		line("as /etc/multipath/conf.d/blockhouse.conf, and run these commands as root")
		line("  %s", advice.Shell("multipath -a %s", l.WWID))
		line("  multipathd reconfigure")
	}
	line("  %s", advice.Shell("iscsiadm -m discovery -t sendtargets -p %s -o new", portal))
	line("  %s -o update -n node.startup -v automatic", node)
	line("  %s --login", node)
	if t.Sessions > 0 {
		line("  %s --rescan     # if the host was logged in already", node)
	}
	line("the disk is then %s", device)
}
