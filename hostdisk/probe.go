package hostdisk

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// This file deals with interrupted probes. The kernel reads the identifier, the size and the cache
// mode of a SCSI disk once, when the disk appears. If the session fails at that moment, the disk
// keeps wrong values after the session has recovered.

// flushRuleFile is the udev rule for all disks.
const flushRuleFile = "/etc/udev/rules.d/59-blockhouse-flush.rules"

// alwaysFlush is the cache_type that makes the kernel send flushes, whatever it reads from the disk.
const alwaysFlush = "temporary write back"

// flushRule takes effect before multipathd learns of a path (SAFETY §4.11).
const flushRule = `# Linux sends no flushes to a disk whose cache mode it has failed to read.
ACTION=="add|change", SUBSYSTEM=="block", ENV{DEVTYPE}=="disk", KERNEL=="sd*", ATTRS{vendor}=="BLKHOUSE", \
	ATTR{device/scsi_disk/*/cache_type}="` + alwaysFlush + `"
`

// probeInterval is the time that the kernel and udev get for a probe before it is repeated.
const probeInterval = 10 * time.Second

// reloadUdev makes udev read its rules now, instead of within a few seconds.
func reloadUdev(ctx context.Context) {
	_, _ = runTool(ctx, "udevadm", "control", "--reload") // restoreFlushes covers a failure
}

// scsiDiskDir returns the directory with the sd driver's attributes of a disk, or "" if there is none.
func scsiDiskDir(sd string) string {
	found, err := filepath.Glob(filepath.Join("/sys/block", sd, "device/scsi_disk/*"))
	if err != nil || len(found) == 0 {
		return ""
	}
	return found[0]
}

// dropsFlushes reports whether the kernel only assumes that a disk has no write cache. Every LUN
// reports support for FUA together with its cache mode.
func dropsFlushes(sd string) bool {
	dir := scsiDiskDir(sd)
	return dir != "" && readTrimmed(dir, "FUA") == "0" && readTrimmed(dir, "cache_type") == "write through"
}

// restoreFlushes repairs the paths that appeared without flushRule, and then their map.
func (h *Host) restoreFlushes(ctx context.Context, g *api.DiskGrant) error {
	paths := pathsWithoutFlushes(g)
	for _, sd := range paths {
		h.warn("the kernel failed to read the cache mode of %s, and has sent no flushes to %s on that path", sd, g.Volume)
		if err := os.WriteFile(filepath.Join(scsiDiskDir(sd), "cache_type"), []byte(alwaysFlush), 0); err != nil {
			return fmt.Errorf("turn on flushes for %s: %w", sd, err)
		}
	}
	if len(paths) == 0 {
		return nil
	}
	if _, err := runTool(ctx, "multipathd", "reload", "map", mapName(g.WWID)); err != nil {
		return fmt.Errorf("turn on flushes for %s: %w", g.Volume, err)
	}
	return nil
}

// pathsWithoutFlushes returns the paths of a writable disk on which the kernel drops flushes.
func pathsWithoutFlushes(g *api.DiskGrant) (paths []string) {
	for _, sd := range pathsOf(mapOf(g.WWID)) {
		if !g.ReadOnly && dropsFlushes(sd) {
			paths = append(paths, sd)
		}
	}
	return paths
}

// unusable reports whether a SCSI disk lacks its size or the identifier that multipathd needs.
func unusable(sd string) bool {
	properties := readTrimmed("/run/udev/data/b" + deviceNumber(sd))
	return readTrimmed("/sys/block", sd, "size") == "0" || properties != "" && !strings.Contains(properties, "E:ID_SERIAL=")
}

// needsProbe reports whether a working session has no usable SCSI disk for a LUN. A disk that is
// smaller than the map dm has missed an expansion, so multipathd refuses it.
func (s *session) needsProbe(lun int, dm string) bool {
	sd := s.disk(lun)
	return s.state == "LOGGED_IN" && (sd == "" || unusable(sd) || sizeOf(sd) < sizeOf(dm))
}

// probeAgain makes the kernel read a LUN again. It deletes a disk that is not a path yet, because
// udev and multipathd keep what they have read from it. The caller checks the outcome.
func (h *Host) probeAgain(ctx context.Context, g *api.DiskGrant, s *session) {
	h.log("scanning %s again through %s", g.Volume, s.address)
	if sd := s.disk(g.LUN); sd != "" && !contains(pathsOf(mapOf(g.WWID)), sd) {
		_ = os.WriteFile(filepath.Join("/sys/block", sd, "device/delete"), []byte("1"), 0)
	}
	_, _ = runTool(ctx, "iscsiadm", "-m", "session", "-r", strings.TrimPrefix(filepath.Base(s.dir), "session"), "--rescan")
}
