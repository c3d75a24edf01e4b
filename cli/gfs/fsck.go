package gfs

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"runtime/debug"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/cli/internal/getopt"
	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/fsck"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

// Exit statuses of fsck.gfs2. They are the bit flags of fsck(8).
const (
	fsckOK          = 0
	fsckCorrected   = 1
	fsckUncorrected = 4
	fsckError       = 8
	fsckUsage       = 16
	fsckCanceled    = 32
)

const fsckUsageText = `Usage: %s [-afhnpqvVy] <device>
  -a, -p  preen: repair without prompting, and skip a clean filesystem
  -f      check even a clean filesystem (with -a and -p)
  -n      check only; replay dirty journals in memory and write nothing
  -y      repair without prompting
  -q      print less output
  -v      print more output
  -V      print the version
  -h      print this help
  --undo FILE        save the data that the repair overwrites in FILE, which must not exist
  --undo-from FILE   undo the whole repair recorded in FILE, then exit
  --even-if-mounted  confirm that no node uses the device, if the cluster cannot tell
  --ignore-signatures    write even if the device has the signature of other content
  --discard-lost-groups  repair even if that discards file data in lost resource groups
Without -a, -n, -p or -y, the command checks first and prompts before repairing.
`

const (
	ignoreSignatures  = "ignore-signatures"
	discardLostGroups = "discard-lost-groups"
)

// fsckMode holds the options of a check.
type fsckMode struct {
	preen, force, no, yes, quiet, verbose bool
	ignoreSignatures, discardLostGroups   bool
}

func (a *App) fsck(ctx context.Context, name string, args []string) int {
	fail := func(rc int, format string, x ...any) int {
		fmt.Fprintf(a.Err, name+": "+format+"\n", x...)
		return rc
	}
	opts, err := parseOptions(name, "afhnpqvVy", args,
		getopt.Value("undo", 0), getopt.Value("undo-from", 0),
		getopt.Flag(ignoreSignatures, 0), getopt.Flag(discardLostGroups, 0))
	if err != nil {
		fmt.Fprintln(a.Err, err)
		return fail(fsckUsage, "please use '-h' for help")
	}
	var mode fsckMode
	target, keep, from := "", "", ""
	for _, o := range opts {
		switch o.Short {
		case 'a', 'p':
			mode.preen = true
		case 'f':
			mode.force = true
		case 'n':
			mode.no = true
		case 'y':
			mode.yes = true
		case 'q':
			mode.quiet = true
		case 'v':
			mode.verbose = true
		case 'h':
			fmt.Fprintf(a.Out, fsckUsageText, name)
			return fsckOK
		case 'V':
			fmt.Fprintf(a.Out, "%s %s\n", name, version.String())
			return fsckOK
		case 0:
			switch o.Long {
			case ignoreSignatures:
				mode.ignoreSignatures = true
				continue
			case discardLostGroups:
				mode.discardLostGroups = true
				continue
			case "undo":
				keep = o.Arg
				continue
			case "undo-from":
				from = o.Arg
				continue
			}
			if target != "" {
				return fail(fsckUsage, "more than one device: %s and %s", target, o.Arg)
			}
			target = o.Arg
		}
	}
	if b := count(mode.preen, mode.no, mode.yes); b > 1 {
		return fail(fsckUsage, "options -p/-a, -n and -y may not be used together")
	}
	if from != "" && count(mode.preen, mode.no, mode.yes, keep != "") > 0 {
		return fail(fsckUsage, "--undo-from only undoes a repair and cannot be combined with -a, -n, -p, -y or --undo")
	}
	if keep != "" && mode.no {
		return fail(fsckUsage, "--undo cannot be combined with -n, which makes no changes")
	}
	if target == "" {
		return fail(fsckUsage, "no device specified; please use '-h' for help")
	}
	if !mode.no && !strings.Contains(target, "://") {
		if m, err := findMount(target); err == nil {
			return fail(fsckUsage, "%s is mounted on %s: unmount it on every node first, or use -n for a read-only check",
				m.Source, m.Point)
		}
	}
	d, err := a.open(ctx, target, !mode.no)
	if err != nil {
		return fail(fsckUsage, "%s", pathText(target, err))
	}
	rc := a.fsckDevice(ctx, name, target, d, mode, keep, from)
	if err := d.Close(); err != nil {
		return fail(fsckError, "close %s: %v", target, err)
	}
	return rc
}

// fsckDevice checks or repairs d, or undoes the repair in the file from. keep names a new undo file.
func (a *App) fsckDevice(ctx context.Context, name, target string, d disk.Device, mode fsckMode, keep, from string) (rc int) {
	if from != "" { // an undo is short, and must restore the lock protocol exactly
		return a.undoRepair(name, target, d, from, mode)
	}
	if mode.preen {
		if rc, done := a.preenFirst(name, target, d, mode.force, mode.quiet); done {
			return rc
		}
	}
	view := d
	if !mode.no && !isRecorded(d) {
		blocked, unblock, err := blockMounts(d)
		if rc, bad := a.fsckFailed(name, target, err); bad {
			return rc
		}
		view = blocked
		defer func() {
			if failed, bad := a.fsckFailed(name, target, unblock()); bad {
				rc = failed
			}
		}()
	}
	check := func(d disk.Device) int { return a.fsckRun(ctx, name, target, d, mode) }
	if keep != "" {
		rc = a.repairWithUndo(name, target, view, keep, mode.quiet, check)
	} else {
		rc = check(view)
	}
	if rc == fsckOK || rc == fsckCorrected {
		markSound(d)
	}
	return rc
}

func count(b ...bool) (n int) {
	for _, x := range b {
		if x {
			n++
		}
	}
	return n
}

// fsckRun checks d and repairs it if the options or the user request it.
func (a *App) fsckRun(ctx context.Context, name, target string, d disk.Device, mode fsckMode) int {
	// The check's data structures contain no pointers, so frequent garbage collection is cheap.
	// With the default setting, garbage would take half of the memory.
	defer debug.SetGCPercent(debug.SetGCPercent(50))
	bar := &fsckBar{w: a.Err, draw: isTerminal(a.Err) && !mode.quiet, now: a.Now, start: a.Now()}
	run := func(repair, show bool) (fsck.Result, error) {
		res, err := fsck.Check(ctx, d, fsck.Config{
			Repair: repair, KeepSuperblock: mode.preen, Now: a.Now().Unix(),
			IgnoreSignatures: mode.ignoreSignatures, DiscardLostGroups: mode.discardLostGroups,
			Report: func(s string) {
				if show {
					bar.clear()
					fmt.Fprintln(a.Out, s)
				}
			},
			Info: func(s string) {
				if mode.verbose {
					bar.clear()
					fmt.Fprintln(a.Out, s)
				}
			},
			Progress: bar.update,
		})
		bar.clear()
		return res, err
	}
	// Unless an option requests a repair, the first run only checks, in memory.
	first := mode.preen || mode.yes
	res, err := run(first, true)
	if rc, bad := a.fsckFailed(name, target, err); bad {
		return rc
	}
	if !first && !mode.no && (res.Problems > 0 || res.Replayed > 0) {
		fmt.Fprintf(a.Out, "%s. Repair? [y/n] ", summary(res))
		s, rerr := bufio.NewReader(io.LimitReader(a.In, textfile.MaxSecret)).ReadString('\n')
		if rerr != nil && !errors.Is(rerr, io.EOF) {
			rc, _ := a.fsckFailed(name, target, fmt.Errorf("read the answer: %w", rerr))
			return rc
		}
		if c := strings.TrimSpace(s); c == "" || c[0] != 'y' && c[0] != 'Y' {
			fmt.Fprintln(a.Out)
			return fsckUncorrected
		}
		first = true
		res, err = run(true, mode.verbose)
		if rc, bad := a.fsckFailed(name, target, err); bad {
			return rc
		}
	}
	if !mode.quiet {
		fmt.Fprintf(a.Out, "%s: %s.\n", target, summary(res))
	}
	switch {
	case res.Problems == 0 && (res.Replayed == 0 || !first):
		return fsckOK
	case !first || res.Left > 0:
		return fsckUncorrected
	}
	return fsckCorrected
}

// preenFirst decides whether an unattended run continues. If not, it returns the exit status and true.
func (a *App) preenFirst(name, target string, d disk.Device, force, quiet bool) (int, bool) {
	var proto string
	var clean bool
	f, err := fs.Open(d)
	if err == nil {
		proto = ondisk.CString(f.Super.LockProto[:])
	}
	if err == nil && !force {
		clean, err = journalsAreClean(f)
	}
	state := "a dirty journal"
	if err != nil {
		state = "damage (" + err.Error() + ")"
	}
	switch {
	case proto == "fsck_dlm":
		fmt.Fprintf(a.Err, "%s: another check is running on the cluster filesystem %s, or was interrupted, "+
			"so -a and -p do not repair it; use -y once no node runs a check\n", name, target)
		return fsckUncorrected, true
	case force, errors.Is(err, fsck.ErrShort), proto == "" && err != nil:
	case clean && !strings.HasPrefix(proto, blockedPrefix):
		if !quiet {
			fmt.Fprintf(a.Out, "%s: clean.\n", target)
		}
		return fsckOK, true
	case proto != "lock_nolock" && proto != "fsck_nolock":
		fmt.Fprintf(a.Err, "%s: %s is a cluster filesystem (%s) with %s: "+
			"a node may have it mounted, so -a and -p do not repair it; use -y once it is unmounted on every node\n",
			name, target, proto, state)
		return fsckUncorrected, true
	}
	return 0, false
}

// fsckFailed prints the error of a run, if there is one, and returns the exit status and true.
func (a *App) fsckFailed(name, target string, err error) (int, bool) {
	if err == nil {
		return 0, false
	}
	rc := fsckError
	switch {
	case errors.Is(err, context.Canceled):
		rc = fsckCanceled
	case errors.Is(err, ondisk.ErrNewFormat), errors.Is(err, ondisk.ErrGFS1), errors.Is(err, fsck.ErrNoFS):
		rc = fsckUsage
	case errors.Is(err, fsck.ErrForeign):
		rc = fsckUsage
		err = fmt.Errorf("%w\nnext: check the device name; if it does hold GFS2, repeat the command with --%s", err, ignoreSignatures)
	case errors.Is(err, fsck.ErrLostGroups):
		rc = fsckUncorrected
		err = fmt.Errorf("%w\nNo repair was written.\nnext: copy the device, and then repeat the command with --%s",
			err, discardLostGroups)
	case errors.Is(err, fsck.ErrSuperblock):
		rc = fsckUncorrected
		err = fmt.Errorf("%w, which -a and -p never do\nnext: %s -n %s, and then repair with -y", err, name, target)
	case errors.Is(err, ondisk.ErrSB):
		rc = fsckUncorrected
	}
	fmt.Fprintf(a.Err, "%s: %s: %v\n", name, target, err)
	return rc, true
}

func plural(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}

func summary(r fsck.Result) string {
	var parts []string
	if r.Replayed > 0 {
		parts = append(parts, plural(r.Replayed, "journal to replay", "journals to replay"))
	}
	if r.Problems > 0 {
		parts = append(parts, plural(r.Problems, "problem", "problems"))
	} else {
		parts = append(parts, "no errors")
	}
	if r.Left > 0 {
		parts = append(parts, fmt.Sprintf("%d of them not repairable", r.Left))
	}
	return strings.Join(parts, ", ")
}

// journalsAreClean reports whether all journals are clean.
func journalsAreClean(f *fs.FS) (bool, error) {
	rgs, err := f.RGs()
	if err != nil {
		return false, err
	}
	if fs.End(rgs) > f.Blocks() {
		return false, fsck.ErrShort // the full check reports how much is missing
	}
	n, err := f.Journals()
	if err != nil {
		return false, err
	}
	for i := range n {
		j, err := journal.Open(f, i)
		if err != nil {
			return false, err
		}
		if h, err := j.Head(); err != nil || !h.Clean() {
			return false, err
		}
	}
	return true, nil
}

// fsckBar shows the progress and remaining time of a pass on a terminal.
type fsckBar struct {
	w     io.Writer
	draw  bool
	shown bool
	pass  string
	now   func() time.Time
	start time.Time
	last  time.Time
}

func (b *fsckBar) update(pass string, done, total uint64) {
	if !b.draw {
		return
	}
	t := b.now()
	if pass != b.pass {
		b.pass, b.start = pass, t
	}
	if t.Sub(b.last) < 200*time.Millisecond || total == 0 {
		return
	}
	b.last = t
	eta := time.Duration(0)
	if done > 0 {
		eta = time.Duration(float64(t.Sub(b.start)) * float64(total-done) / float64(done)).Round(time.Second)
	}
	fmt.Fprintf(b.w, "\r%s: %d%%, %s left\x1b[K", pass, done*100/total, eta)
	b.shown = true
}

func (b *fsckBar) clear() {
	if b.shown {
		fmt.Fprint(b.w, "\r\x1b[K")
		b.shown = false
	}
}
