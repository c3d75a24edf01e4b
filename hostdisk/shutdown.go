package hostdisk

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
)

const (
	shutdownUnit   = "blockhouse-disks-shutdown.service"
	shutdownScript = "/run/blockhouse-disks-shutdown.sh"
)

//go:embed shutdown.sh
var shutdownScriptText []byte

// shutdownText is the text of shutdownUnit. The mount option _netdev is not enough for containers.
// They have their own copies of the mounts, and runc lets them run until the end of a shutdown, when
// the network is already down.
const shutdownText = `[Unit]
Description=Flush and disconnect Blockhouse disks at shutdown
# systemd stops units in reverse order: the slice, this unit, and then the storage stack.
Before=%[1]s
PropagatesStopTo=%[1]s
After=network.target network-online.target remote-fs-pre.target remote-fs.target
After=iscsid.service iscsi.service iscsi-shutdown.service open-iscsi.service multipathd.service blk-availability.service
RefuseManualStop=yes
IgnoreOnIsolate=yes

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStop=-timeout -s KILL 5m sh %[2]s flush
ExecStop=sh %[2]s disconnect
TimeoutStopSec=6min
`

// PrepareShutdown makes the next shutdown stop the containers in a systemd slice, and then flush and
// disconnect all disks while the network is still up. It is for hosts without clusteradm, and does
// nothing without systemd.
func (h *Host) PrepareShutdown(ctx context.Context, slice string) error {
	if !systemd.Booted() {
		return nil
	}
	// systemd finds a new unit without a daemon-reload.
	err := errors.Join(durable.WriteFile(shutdownScript, shutdownScriptText, 0o644),
		durable.WriteFile("/run/systemd/system/"+shutdownUnit, fmt.Appendf(nil, shutdownText, slice, shutdownScript), 0o644))
	if err == nil {
		_, err = runTool(ctx, "systemctl", "start", shutdownUnit)
	}
	if err != nil {
		return fmt.Errorf("set up %s: %w", shutdownUnit, err)
	}
	return nil
}

// CheckShutdown returns an error if a shutdown would leave the containers running after PrepareShutdown,
// so that their last writes would be lost.
func (h *Host) CheckShutdown(ctx context.Context, slice string) error {
	if !systemd.Booted() {
		return unsafeShutdown("this host does not run systemd")
	}
	return checkSlice(ctx, slice)
}

func checkSlice(ctx context.Context, slice string) error {
	stops, err := runTool(ctx, "systemctl", "show", "--property", "PropagatesStopTo", shutdownUnit)
	if err != nil {
		return fmt.Errorf("check %s: %w", shutdownUnit, err)
	}
	if !strings.Contains(stops, slice) {
		return unsafeShutdown("systemd is older than version 249")
	}
	if _, err := runTool(ctx, "systemctl", "is-active", slice); err != nil {
		return unsafeShutdown(slice + " is not active, so the containers do not use the cgroup driver systemd")
	}
	return nil
}

func unsafeShutdown(why string) error {
	return api.Errorf(api.CodeRefused, "stop all containers before a shutdown", "a shutdown can lose unsynced writes: %s", why)
}
