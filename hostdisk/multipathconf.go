package hostdisk

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
)

// MultipathDevices is the dm-multipath configuration for Blockhouse LUNs. The LUNs use ALUA with
// implicit transitions. The node that serves a volume is active/optimized, and the others are
// standby.
const MultipathDevices = `devices {
	device {
		vendor "BLKHOUSE"
		product ".*"
		path_grouping_policy group_by_prio
		prio alua
		path_checker tur
		failback immediate
		# multipathd puts it in the place of iscsid.conf's replacement_timeout. Not below 3.
		fast_io_fail_tmo 3
		# I/O waits while no path is there. With a number in its place programs get an
		# error after as many checks.
		no_path_retry queue
	}
}
`

// multipathFile is the drop-in for all disks. The host's other files are never changed.
const multipathFile = "/etc/multipath/conf.d/blockhouse-disks.conf"

// multipathMainFile belongs to the administrator. This package does not create it, because its
// settings decide whether multipathd also claims the host's other disks.
const multipathMainFile = "/etc/multipath.conf"

// multipathSetupFault returns a fault if the multipathd of a family needs its main file, and the file
// is missing. Otherwise it returns nil.
func multipathSetupFault(family distro.Family, mainFile string) *Fault {
	setup := family.Layout().MultipathSetup
	if setup == "" || exists(mainFile) {
		return nil
	}
	return &Fault{"multipathd does not start without " + mainFile, setup}
}

// CheckSetup returns an error if this host cannot attach disks although it has the packages.
func CheckSetup() error {
	if f := multipathSetupFault(distro.Local(), multipathMainFile); f != nil {
		return fmt.Errorf("%s: run %s", f.What, f.Next)
	}
	return nil
}

// multipathFileOf returns the path of the drop-in for one disk.
func multipathFileOf(wwid string) string {
	return "/etc/multipath/conf.d/blockhouse-disk-" + wwid + ".conf"
}

// multipathShared returns the text of multipathFile. It pins uid_attribute, because another value
// in the defaults section would give the disk another WWID.
func multipathShared() string {
	const last = "\t\tno_path_retry queue\n"
	return strings.Replace(MultipathDevices, last, last+"\t\tuid_attribute ID_SERIAL\n", 1) + `blacklist_exceptions {
	device {
		vendor "BLKHOUSE"
		product ".*"
	}
}
`
}

// multipathDisk returns the drop-in for one disk. Storage vendors ship files that blacklist every
// WWID but their own, or that have an overrides section. Only a multipaths section takes precedence
// over overrides. flush is the value of flush_on_last_del.
func multipathDisk(wwid, flush string) string {
	return fmt.Sprintf(`blacklist_exceptions {
	wwid "^%[1]s$"
}
multipaths {
	multipath {
		wwid %[1]s
		path_grouping_policy group_by_prio
		prio alua
		failback immediate
		no_path_retry queue
		flush_on_last_del %[2]s
	}
}
`, wwid, flush)
}

// newFlushValues matches the output of "multipath -t" if multipath-tools has the values of
// flush_on_last_del that release 0.9.9 introduced. The version number does not show that, because
// distributions have backported them. The script uses the pattern with grep -E.
const newFlushValues = `flush_on_last_del "?(unused|never|always)`

// flushValue returns the value of flush_on_last_del that keeps the I/O of an open device queued.
// Newer multipath-tools warn about "no", and older ones reject "unused".
func flushValue(config string) string {
	if regexp.MustCompile(newFlushValues).MatchString(config) {
		return "unused"
	}
	return "no"
}

// expendable reports whether the I/O of a disk must fail after a while without a path. Reads of a
// share's previous version would otherwise block the threads of nfsd, and with them the live share.
func expendable(g *api.DiskGrant) bool { return g.ReadOnly && nasconf.IsSnapshotVolume(g.Volume) }

// configure writes the drop-ins that a disk needs, and makes udev and multipathd read them if they
// have changed.
func (h *Host) configure(ctx context.Context, g *api.DiskGrant) error {
	config, _ := runTool(ctx, "multipath", "-t") // after a failure, "no" works with every version
	disk := multipathDisk(g.WWID, flushValue(config))
	if expendable(g) {
		disk = strings.Replace(disk, "no_path_retry queue", "no_path_retry 4", 1) // multipathd checks every 5 s
	}
	if h.NoPartitions {
		disk = strings.Replace(disk, "\t}\n", "\t\tskip_kpartx yes\n\t}\n", 1)
	}
	files := map[string]string{multipathFile: multipathShared(), multipathFileOf(g.WWID): disk, flushRuleFile: flushRule}
	return writeDropIns(files, lockDir+"/reconfigure", func() error { return reconfigure(ctx) })
}

// writeDropIns writes the files that have changed, and calls apply. The marker file exists from the
// first change until apply has succeeded, so that the next call repeats an apply that failed or was
// interrupted.
func writeDropIns(files map[string]string, marker string, apply func() error) error {
	for path, text := range files {
		text = madeBy + ", and removed by clusteradm disk detach.\n" + text
		if old, err := os.ReadFile(path); err == nil && string(old) == text {
			continue
		}
		if err := os.WriteFile(marker, nil, 0o600); err != nil {
			return fmt.Errorf("configure multipathd: %w", err)
		}
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return fmt.Errorf("configure multipathd: %w", err)
		}
		if err := durable.WriteFile(path, []byte(text), 0o644); err != nil {
			return fmt.Errorf("configure multipathd: %w", err)
		}
	}
	if !exists(marker) {
		return nil
	}
	if err := apply(); err != nil {
		return err
	}
	return remove(marker)
}

// unconfigure removes all drop-ins, including those of disks that a service had when the host
// crashed.
func unconfigure(ctx context.Context) error {
	files, err := filepath.Glob(multipathFileOf("*"))
	if err != nil || !exists(multipathFile) {
		return err
	}
	for _, path := range append(files, flushRuleFile, multipathFile) {
		if err := remove(path); err != nil {
			return fmt.Errorf("remove a drop-in: %w", err)
		}
	}
	return reconfigure(ctx)
}

func reconfigure(ctx context.Context) error {
	reloadUdev(ctx)
	if !listens(multipathdSocket) {
		return nil
	}
	if _, err := runTool(ctx, "multipathd", "reconfigure"); err != nil {
		return fmt.Errorf("reload the multipathd configuration: %w", err)
	}
	return nil
}
