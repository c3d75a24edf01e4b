package claims

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/mount/forceunmount"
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
		if !awaitReplay("/", device, crashed, time.Sleep) {
			fmt.Fprintf(out, "the recovery of journals has not finished within %v\n", replayTime)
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

// replayTime limits the wait for a replay, which never happens if the journal is damaged or all mounts are read-only.
const replayTime = 2 * time.Minute

// awaitReplay waits until the crashed hosts have left the lockspace of the filesystem on a device, and reports whether
// their journals were then replayed in time. The kernel blocks its locks from before the removal until after the replay.
func awaitReplay(root, device string, crashed []string, sleep func(time.Duration)) bool {
	mounts, _ := kernelstate.ListGFS2(root) // the unmount is tried if the kernel's state is unknown
	i := slices.IndexFunc(mounts, func(m kernelstate.GFS2) bool { return m.Device == device })
	if i < 0 {
		return true
	}
	for slices.ContainsFunc(crashed, mounts[i].HasMember) {
		sleep(activeInterval)
	}
	for left := replayTime; left > 0 && mounts[i].Recovering(); sleep(activeInterval) {
		if !mounts[i].LockspaceStopped() { // another host may have crashed, and its fence may take long
			left -= activeInterval
		}
	}
	return !mounts[i].Recovering()
}
