package node

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"

	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

// A read-only mount does not protect a device, so each read-only pod of a writable block volume gets a
// read-only loop device. A device-mapper device would pass the pod's SCSI commands on to the disk.

// loopMark distinguishes the plugin's loop devices from those of an administrator. It is a size limit that
// no volume reaches, because sysfs shows that limit, whereas the name of a loop device needs an ioctl.
const loopMark = "4000000000000000000"

// blockAttribute returns an attribute of a block device in sysfs, or "".
func blockAttribute(device, name string) string {
	text, _ := os.ReadFile(filepath.Join("/sys/block", device, name)) // the device may have disappeared
	return strings.TrimSpace(string(text))
}

// readOnlyLoops returns the plugin's read-only loop devices on the device dm.
func readOnlyLoops(dm string) (loops []string) {
	dirs, _ := filepath.Glob("/sys/block/loop*") // the pattern is valid
	for _, dir := range dirs {
		// The path depends on the mount namespace that has opened the file, which may be gone.
		loop := filepath.Base(dir)
		file := blockAttribute(loop, "loop/backing_file")
		if dm != "" && (file == "/"+dm || strings.HasSuffix(file, "/dev/"+dm)) && blockAttribute(loop, "loop/sizelimit") == loopMark {
			loops = append(loops, loop)
		}
	}
	return loops
}

// addReadOnlyLoop creates a read-only loop device on the disk, and returns its path. Direct I/O keeps the
// disk's page cache from hiding the writes of other nodes.
func (d *disk) addReadOnlyLoop(ctx context.Context) (string, error) {
	out, err := run.Output(ctx, "losetup", "--find", "--show", "--read-only", "--direct-io=on", "--sizelimit", loopMark,
		"--sector-size", blockAttribute(d.Map, "queue/logical_block_size"), "/dev/"+d.Map)
	if err != nil {
		return "", fmt.Errorf("create a read-only device for volume %s: %w", d.uuid, err)
	}
	return strings.TrimSpace(out), nil
}

// dropUnusedLoops removes the disk's loop devices that no pod has. The kernel removes one that is still
// open when it is closed.
func (d *disk) dropUnusedLoops(ctx context.Context) error {
	for _, loop := range d.loops {
		if slices.ContainsFunc(d.table, func(m *mountinfo.Info) bool { return isDevice(m) && m.Root == "/"+loop }) ||
			blockAttribute(loop, "loop/autoclear") != "0" { // its number may be reused at any moment
			continue
		}
		if _, err := run.Output(ctx, "losetup", "--detach", "/dev/"+loop); err != nil {
			return fmt.Errorf("remove a read-only device of volume %s: %w", d.uuid, err)
		}
	}
	return nil
}

// dropLoopCaches lets buffered readers of a volume's loop devices see the writes of other pods. Each loop
// device has a page cache of its own, which the kernel keeps for as long as the kubelet has the device open.
func (s *Server) dropLoopCaches(ctx context.Context, volume string) error {
	state, err := s.host.State(volume)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	for _, loop := range readOnlyLoops(state.Map) {
		if _, err := run.Output(ctx, "blockdev", "--flushbufs", "/dev/"+loop); err != nil {
			return err
		}
	}
	return nil
}

// growLoops gives a volume's loop devices the current size of its disk.
func (s *Server) growLoops(ctx context.Context, volume string) error {
	state, err := s.host.State(volume)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	for _, loop := range readOnlyLoops(state.Map) {
		if blockAttribute(loop, "size") == blockAttribute(state.Map, "size") {
			continue
		}
		if _, err := run.Output(ctx, "losetup", "--set-capacity", "/dev/"+loop); err != nil {
			return fmt.Errorf("grow a read-only device of volume %s: %w", volume, err)
		}
	}
	return nil
}
