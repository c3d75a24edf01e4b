package claims

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/forceunmount"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// UnmountWorker is the subcommand of "clusterd worker" that forcibly unmounts a device.
const UnmountWorker = "force-unmount"

// ForceUnmount implements UnmountWorker. It spares init and the cluster's own processes. crashed has the DLM node IDs
// of the hosts that the filesystem has crashed.
//
// An unmounting kernel replays no journal, but it waits for the locks that only the replay releases. ForceUnmount
// therefore kills the users at once, and lets the kernel unmount only after the replay.
func ForceUnmount(device string, crashed []string, out io.Writer) error {
	spare := func(pid int, name string) bool { return pid == 1 || name == "clusterd" }
	killed, err := forceunmount.Run(device, spare, func() {
		for awaitsReplay("/", device, crashed) {
			time.Sleep(activeInterval)
		}
	})
	if len(killed) > 0 {
		fmt.Fprintf(out, "killed %s", strings.Join(killed, ", "))
	}
	return err
}

// crashedHosts returns the DLM node IDs of the other hosts that the filesystem on a disk is known to have crashed.
func (cl *Claims) crashedHosts(d *lockspace.Disk) (ids []string) {
	cl.mu.Lock()
	failures := slices.Clone(cl.unrecorded)
	cl.mu.Unlock()
	cl.Cluster().Read(func(v machines.View) { failures = append(failures, v.Locks.Failures()...) })
	for _, f := range failures {
		if r, known := cl.Record(f.Node); known && f.Disk.MayBe(d) && f.Node != cl.Self().Node {
			ids = append(ids, strconv.Itoa(r.Index))
		}
	}
	return ids
}

// awaitsReplay reports whether the filesystem on a device has not recovered from the loss of the crashed hosts. The
// kernel blocks its locks before it removes a member, and until the replay has ended, so the order of the checks matters.
func awaitsReplay(root, device string, crashed []string) bool {
	mounts, _ := kernelstate.ListGFS2(root) // the unmount is tried if the kernel's state is unknown
	return slices.ContainsFunc(mounts, func(m kernelstate.GFS2) bool {
		return m.Device == device && (slices.ContainsFunc(crashed, m.HasMember) || m.Recovering())
	})
}
