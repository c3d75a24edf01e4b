// Command lvm benchmarks our volume group commands against Debian's lvm2. Both do the same work on
// the same loop devices, alternating within one run. It is a benchmark, not a test, and `make
// bench-lvm` runs it as root. Neither side uses device-mapper, and only our side flushes the disks.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	err := run(ctx, os.Args[1:], os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench-lvm:", err)
		os.Exit(1)
	}
}

type bench struct {
	ctx     context.Context
	dir     string
	bin     string
	devices []string
	reps    int
}

func run(ctx context.Context, args []string, w io.Writer) (err error) {
	if err := testreaper.Start(); err != nil {
		return err
	}
	fl := flag.NewFlagSet("bench-lvm", flag.ContinueOnError)
	bin := fl.String("bin", "bin", "directory that contains the Blockhouse binaries")
	disks := fl.Int("disks", 100, "number of physical volumes")
	volumes := fl.Int("volumes", 1000, "number of logical volumes")
	reps := fl.Int("reps", 15, "number of runs per command and tool; the median is reported")
	hold := fl.Bool("hold", false, "skip the measurements, and keep the volume group for profiling until interrupted")
	if err := fl.Parse(args); err != nil {
		return err
	}
	for _, p := range []string{"lvm", "losetup"} {
		if _, err := testproc.Find(p); err != nil {
			return err
		}
	}
	b := &bench{ctx: ctx, reps: *reps}
	if b.dir, err = os.MkdirTemp("", "bench-lvm"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.end()) }()
	if b.bin, err = filepath.Abs(filepath.Join(*bin, "clusteradm")); err != nil {
		return err
	}
	if err := b.fill(*disks, *volumes); err != nil {
		return err
	}

	if *hold {
		fmt.Fprintf(w, "LVM_SYSTEM_DIR=%s\n", b.dir)
		<-ctx.Done()
		return nil
	}

	fmt.Fprintf(w, "%d volumes on %d disks, median of %d alternating runs; load average %s\n\n", *volumes, *disks, b.reps, load())
	fmt.Fprintln(w, "| | lvm2 (CPU time) | ours (CPU time) | ours : lvm2 | goal |\n|---|---|---|---|---|")
	for _, r := range []struct {
		name string
		goal float64 // 0 = none
		args func(i int) []string
	}{
		{"vgs", 1.0 / 3, func(int) []string { return []string{"vgs"} }},
		{"lvs", 0, func(int) []string { return []string{"lvs"} }},
		{"lvcreate", 1, func(i int) []string {
			return []string{"lvcreate", "-an", "-Zn", "-Wn", "-l", "1", "-n", "new" + strconv.Itoa(i), "vg0"}
		}},
	} {
		theirs, ours, err := b.turns(r.args)
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
		ratio, goal := ours.wall.Seconds()/theirs.wall.Seconds(), ""
		if r.goal > 0 {
			goal = fmt.Sprintf("≤ %.2f: %s", r.goal, map[bool]string{true: "reached", false: "missed"}[ratio <= r.goal])
		}
		fmt.Fprintf(w, "| %s | %.1f ms (%.1f) | %.1f ms (%.1f) | %.2f | %s |\n", r.name, ms(theirs.wall),
			ms(theirs.cpu), ms(ours.wall), ms(ours.cpu), ratio, goal)
	}
	return nil
}

func ms(d time.Duration) float64 { return d.Seconds() * 1000 }

func load() string {
	b, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return "unknown"
	}
	first, _, _ := strings.Cut(string(b), " ")
	return first
}

// turns runs a command alternately with lvm2 and with our implementation, and returns the medians.
func (b *bench) turns(args func(i int) []string) (theirs, ours sample, err error) {
	var l, o []sample
	for i := range b.reps + 1 {
		a := args(2 * i)
		t, err := b.time("lvm", append([]string{a[0], "--driverloaded", "n"}, a[1:]...)...)
		if err != nil {
			return theirs, ours, err
		}
		a = args(2*i + 1)
		u, err := b.time(b.bin, append([]string{"compat"}, a...)...)
		if err != nil {
			return theirs, ours, err
		}
		if i > 0 { // the first runs load the binaries from disk
			l, o = append(l, t), append(o, u)
		}
	}
	return median(l), median(o), nil
}

func median(l []sample) sample {
	var wall, cpu []time.Duration
	for _, s := range l {
		wall, cpu = append(wall, s.wall), append(cpu, s.cpu)
	}
	slices.Sort(wall)
	slices.Sort(cpu)
	return sample{wall[len(l)/2], cpu[len(l)/2]}
}

// sample is the wall-clock time and CPU time of one run.
type sample struct{ wall, cpu time.Duration }

func (b *bench) time(name string, args ...string) (sample, error) {
	c := exec.CommandContext(b.ctx, name, args...)
	c.Env = append(os.Environ(), "LVM_SYSTEM_DIR="+b.dir, "LVM_SUPPRESS_FD_WARNINGS=1")
	start := time.Now()
	out, err := c.CombinedOutput()
	if err != nil {
		return sample{}, fmt.Errorf("%s %q: %w: %s", name, args, err, out)
	}
	return sample{time.Since(start), c.ProcessState.UserTime() + c.ProcessState.SystemTime()}, nil
}

// fill creates the loop devices and a volume group with all logical volumes.
func (b *bench) fill(disks, volumes int) error {
	var filter strings.Builder
	for i := range disks {
		img := filepath.Join(b.dir, "disk"+strconv.Itoa(i))
		if err := errors.Join(os.WriteFile(img, nil, 0o600), os.Truncate(img, 1<<30)); err != nil {
			return err
		}
		out, err := exec.CommandContext(b.ctx, "losetup", "--find", "--show", img).CombinedOutput()
		if err != nil {
			return fmt.Errorf("losetup: %w: %s", err, out)
		}
		b.devices = append(b.devices, strings.TrimSpace(string(out)))
		fmt.Fprintf(&filter, "%q, ", "a|^"+b.devices[i]+"$|")
	}
	conf := fmt.Sprintf(`devices { use_devicesfile=0 obtain_device_list_from_udev=0 external_device_info_source="none" hints="none" filter=[%s"r|.*|"] }
activation { udev_sync=0 udev_rules=0 monitoring=0 }
global { use_lvmpolld=0 locking_dir="%s/lock" notify_dbus=0 event_activation=0 system_id_source="none" }
backup { backup_dir="%[2]s/backup" archive_dir="%[2]s/archive" }
`, filter.String(), b.dir)
	if err := os.WriteFile(filepath.Join(b.dir, "lvm.conf"), []byte(conf), 0o600); err != nil {
		return err
	}
	if _, err := b.time(b.bin, append([]string{"compat", "vgcreate", "-s", "1m", "vg0"}, b.devices...)...); err != nil {
		return err
	}
	h, _, err := groups.Local{SystemDir: b.dir, Devices: b.devices}.Host()
	if err != nil {
		return err
	}
	return h.Edit(b.ctx, "vg0", groups.What{}, func(c *groups.Change) error {
		for i := range volumes {
			v := &meta.LV{Name: "lv" + strconv.Itoa(i), ID: ondisk.ID(fmt.Sprintf("%032d", i)),
				Created: time.Now().Unix(), Host: groups.HostName()}
			m := c.Group.Group.PVs[i%len(b.devices)]
			if err := c.Create(v, meta.Request{Extents: 2, On: []meta.Run{{PV: m, Extents: m.Extents}}}); err != nil {
				return err
			}
		}
		return nil
	})
}

func (b *bench) end() error {
	errs := []error{}
	for _, d := range b.devices {
		if out, err := exec.Command("losetup", "--detach", d).CombinedOutput(); err != nil {
			errs = append(errs, fmt.Errorf("losetup --detach %s: %w: %s", d, err, out))
		}
	}
	return errors.Join(append(errs, os.RemoveAll(b.dir))...)
}
