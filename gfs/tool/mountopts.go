package tool

import (
	"errors"
	"fmt"
	"sort"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/mount/mountopt"
)

// MountArgs is a list of mount options, validated and translated for the kernel.
type MountArgs struct {
	Flags uintptr           // mount(2) flags
	Opts  map[string]string // for the kernel's gfs2; "" = no value
	Notes []string          // options that were dropped or changed, and why
}

// ErrOption marks an invalid or unsupported mount option.
var ErrOption = errors.New("mount option")

// vfs maps options to mount(2) flags. If set is false, the option clears the flag.
var vfs = map[string]struct {
	flag uintptr
	set  bool
}{
	"ro": {unix.MS_RDONLY, true}, "rw": {unix.MS_RDONLY, false},
	"nosuid": {unix.MS_NOSUID, true}, "suid": {unix.MS_NOSUID, false},
	"nodev": {unix.MS_NODEV, true}, "dev": {unix.MS_NODEV, false},
	"noexec": {unix.MS_NOEXEC, true}, "exec": {unix.MS_NOEXEC, false},
	"sync": {unix.MS_SYNCHRONOUS, true}, "async": {unix.MS_SYNCHRONOUS, false},
	"dirsync": {unix.MS_DIRSYNC, true}, "remount": {unix.MS_REMOUNT, true},
	"noatime": {unix.MS_NOATIME, true}, "atime": {unix.MS_NOATIME, false},
	"nodiratime": {unix.MS_NODIRATIME, true}, "diratime": {unix.MS_NODIRATIME, false},
	"relatime": {unix.MS_RELATIME, true}, "norelatime": {unix.MS_RELATIME, false},
	"strictatime": {unix.MS_STRICTATIME, true}, "nostrictatime": {unix.MS_STRICTATIME, false},
	"lazytime": {unix.MS_LAZYTIME, true}, "nolazytime": {unix.MS_LAZYTIME, false},
	"nosymfollow": {unix.MS_NOSYMFOLLOW, true}, "symfollow": {unix.MS_NOSYMFOLLOW, false},
	"iversion": {unix.MS_I_VERSION, true}, "noiversion": {unix.MS_I_VERSION, false},
	"silent": {unix.MS_SILENT, true}, "loud": {unix.MS_SILENT, false},
}

// userland lists the options that mount(8) and fstab understand but the kernel does not.
var userland = map[string]bool{"defaults": true, "auto": true, "noauto": true, "user": true, "users": true,
	"nouser": true, "owner": true, "group": true, "_netdev": true, "nofail": true, "comment": true, "loop": true,
	"mand": true, "nomand": true, "seclabel": true} // a remount repeats seclabel from the kernel's table

// kernel maps the options of the kernel's gfs2 to the values they accept: "" for none, "text",
// "number", or a list of allowed words.
var kernel = map[string]string{
	"lockproto": "lock_dlm lock_nolock", "locktable": "text", "hostdata": "text",
	"spectator": "", "norecovery": "", "localflocks": "", "debug": "", "nodebug": "",
	"acl": "", "noacl": "", "suiddir": "", "nosuiddir": "", "discard": "", "nodiscard": "", "barrier": "", "nobarrier": "",
	"rgrplvb": "", "norgrplvb": "", "loccookie": "", "noloccookie": "", "noquota": "",
	"errors": "panic withdraw", "data": "ordered writeback", "quota": "off account on quiet",
	"commit": "number", "quota_quantum": "number", "statfs_quantum": "number", "statfs_percent": "number",
	"context": "text", "fscontext": "text", "defcontext": "text", "rootcontext": "text",
}

// gone maps obsolete GFS1 options to the reason why GFS2 does not need them.
var gone = map[string]string{
	"upgrade":         "use tunegfs2 -r to upgrade the GFS2 format",
	"num_glockd":      "GFS2 reclaims unused locks automatically",
	"ignore_local_fs": "GFS2 automatically treats a lock_nolock filesystem as local",
	"localcaching":    "GFS2 automatically treats a lock_nolock filesystem as local",
	"meta":            "it is reserved for internal use by the kernel",
}

// ParseMountArgs parses options in the format of mount -o. An unknown option is an error, or only a
// note if sloppy is set.
func ParseMountArgs(text string, sloppy bool) (MountArgs, error) {
	m := MountArgs{Opts: map[string]string{}}
	if err := mountopt.CheckContexts(text); err != nil { // even a sloppy mount must not get another label
		return m, contextError{err}
	}
	for _, o := range mountopt.Split(text) {
		k, v, has := strings.Cut(strings.TrimSpace(o), "=")
		if k == "" || userland[k] || strings.HasPrefix(k, "x-") || strings.HasPrefix(k, "X-") {
			continue
		}
		if f, ok := vfs[k]; ok && !has {
			m.Flags &^= f.flag
			if f.set {
				m.Flags |= f.flag
			}
			continue
		}
		if why, ok := gone[k]; ok {
			m.Notes = append(m.Notes, fmt.Sprintf("option %s is ignored: %s", k, why))
			continue
		}
		if k == "oopses_ok" {
			k, v, has = "errors", "withdraw", true
			m.Notes = append(m.Notes, "option oopses_ok is translated to errors=withdraw for GFS2")
		}
		if (k == "barrier" || k == "nobarrier") && !has {
			// Drop both options. The kernel (6.1, 6.12) inverts their meaning, so passing "barrier"
			// would disable barriers. Barriers are enabled by default.
			if k == "nobarrier" {
				m.Notes = append(m.Notes,
					"option nobarrier is ignored: without barriers, a power failure can corrupt the filesystem")
			}
			continue
		}
		err := checkOption(k, v, has)
		switch {
		case err == nil:
			m.Opts[k] = v
		case sloppy:
			m.Notes = append(m.Notes, fmt.Sprintf("ignoring %v", err))
		default:
			return m, err
		}
	}
	return m, nil
}

// contextError is an ErrOption that has the complete text of its cause.
type contextError struct{ error }

func (contextError) Is(target error) bool { return target == ErrOption }

func checkOption(k, v string, has bool) error {
	takes, ok := kernel[k]
	bad := func(format string, x ...any) error {
		return fmt.Errorf("%w %s: %s", ErrOption, k, fmt.Sprintf(format, x...))
	}
	switch {
	case !ok:
		return bad("GFS2 has no such option (use mount -s to ignore it)")
	case takes == "" && has:
		return bad("takes no value")
	case takes == "":
		return nil
	case k == "quota" && !has:
		return nil // the same as quota=on
	case k == "lockproto" && v == "lock_gulm":
		return bad("lock_gulm is no longer supported by the kernel or the cluster: use lock_dlm")
	case !strings.HasSuffix(k, "context") && strings.Contains(v, ","):
		return bad("invalid value %q: only an SELinux context may contain a comma", v)
	case strings.Count(v, `"`)%2 != 0 && strings.Contains(v, ","):
		return bad("invalid value %q: the closing quotation mark is missing", v)
	case takes == "text":
		if v == "" && k != "hostdata" {
			return bad("needs a value")
		}
	case takes == "number":
		if _, err := strconv.ParseUint(v, 10, 31); err != nil {
			return bad("invalid value %q: must be a number", v)
		}
	default:
		for _, w := range strings.Fields(takes) {
			if w == v {
				return nil
			}
		}
		return bad("invalid value %q: must be one of %s", v, strings.ReplaceAll(takes, " ", ", "))
	}
	return nil
}

// Override applies the options of o on top of those of m, as GFS1 did with the arguments saved by
// gfs_tool margs.
func (m *MountArgs) Override(o MountArgs) {
	m.Flags |= o.Flags
	m.Notes = append(m.Notes, o.Notes...)
	for k, v := range o.Opts {
		for _, other := range []string{"no" + k, strings.TrimPrefix(k, "no")} {
			if other != k {
				delete(m.Opts, other)
			}
		}
		m.Opts[k] = v
	}
}

// Data returns the options as the data argument of mount(2).
func (m MountArgs) Data() string {
	out := make([]string, 0, len(m.Opts))
	for k, v := range m.Opts {
		if v != "" || k == "hostdata" {
			k += "=" + v
		}
		out = append(out, k)
	}
	sort.Strings(out)
	return strings.Join(out, ",")
}
