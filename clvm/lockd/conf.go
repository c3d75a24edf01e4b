package lockd

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/lvmconf"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
)

// Whether clusterd grants locks to LVM2 is configured in lvm.conf. LVM2 reads the same setting, so
// the two always agree. This line enables it:
//
//	global/use_lvmlockd = 1 # locks by clusterd
//
// If the file already has that setting, the value is changed in place, and the previous value is
// saved in a comment above it:
//
//	# locks by clusterd instead of: use_lvmlockd = 0
//	use_lvmlockd = 1
const (
	mark    = "# locks by clusterd"
	onLine  = "global/use_lvmlockd = 1 " + mark
	instead = mark + " instead of: "
)

// setting matches use_lvmlockd and its value, outside of comments.
var setting = regexp.MustCompile(`(?m)^([^#\n]*\b)(use_lvmlockd\s*=\s*\d+)`)

// SwitchOn returns conf, the text of lvm.conf, changed so that LVM2 uses clusterd's locks. All
// other text is preserved.
func SwitchOn(conf string) string {
	if On(conf) {
		return conf
	}
	conf = SwitchOff(conf)
	if all := setting.FindAllStringSubmatchIndex(conf, -1); len(all) > 0 {
		at := all[len(all)-1] // LVM2 uses the last occurrence
		was := conf[at[4]:at[5]]
		return conf[:at[0]] + instead + was + "\n" + conf[at[0]:at[4]] + "use_lvmlockd = 1" + conf[at[5]:]
	}
	if conf == "" || strings.HasSuffix(conf, "\n") {
		return conf + onLine + "\n"
	}
	return conf + "\n" + onLine
}

// SwitchOff undoes SwitchOn and restores the text byte for byte.
func SwitchOff(conf string) string {
	lines := strings.SplitAfter(conf, "\n")
	var out strings.Builder
	was := ""
	for i, l := range lines {
		text := strings.TrimSuffix(l, "\n")
		switch {
		case strings.HasPrefix(text, instead):
			was = strings.TrimPrefix(text, instead)
		case text == onLine:
			if text == l && i > 0 { // it was appended to a last line that had no newline
				return strings.TrimSuffix(out.String(), "\n")
			}
		case was != "":
			if at := setting.FindStringSubmatchIndex(l); at != nil {
				l = l[:at[4]] + was + l[at[5]:]
			}
			was = ""
			out.WriteString(l)
		default:
			out.WriteString(l)
		}
	}
	return out.String()
}

// On reports whether conf, the text of lvm.conf, makes LVM2 use clusterd's locks.
func On(conf string) (on bool) {
	lines := strings.Split(conf, "\n")
	for i, l := range lines {
		if !strings.Contains(l, "use_lvmlockd") { // clusterd polls the file, and the expression is slow
			continue
		}
		at := setting.FindStringSubmatch(l)
		if at != nil { // the last occurrence wins
			on = strings.HasSuffix(at[2], "1") &&
				(strings.Contains(l, mark) || i > 0 && strings.HasPrefix(lines[i-1], instead))
		}
	}
	return on
}

// Dir returns the directory in which LVM2 looks for lvm.conf, given an environment.
func Dir(getenv func(string) string) string { return cmp.Or(getenv("LVM_SYSTEM_DIR"), "/etc/lvm") }

// SocketPath returns the path at which LVM2 looks for lvmlockd's socket.
func SocketPath(getenv func(string) string) string {
	return cmp.Or(getenv("LVM_LVMLOCKD_SOCKET"), Socket)
}

// Local returns the use_lvmlockd setting of lvmlocal.conf, which overrides lvm.conf, or "" if there
// is none.
func Local(dir string) string {
	b, err := textfile.ReadFile(filepath.Join(dir, "lvmlocal.conf"), lvmconf.MaxFile)
	if err != nil {
		return ""
	}
	if all := setting.FindAllSubmatch(b, -1); len(all) > 0 {
		return string(all[len(all)-1][2]) // LVM2 uses the last occurrence
	}
	return ""
}

// ConfName is the file name of LVM2's configuration.
const ConfName = "lvm.conf"

// Change rewrites lvm.conf with f and returns the affected lines before and after the change. If
// try is true, nothing is written. A symbolic link and the file's permissions are preserved.
func Change(path string, f func(string) string, try bool) (before, after []string, err error) {
	if p, err := filepath.EvalSymlinks(path); err == nil {
		path = p
	}
	perm := fs.FileMode(0o644)
	if st, err := os.Stat(path); err == nil {
		perm = st.Mode().Perm()
	}
	b, err := textfile.ReadFile(path, lvmconf.MaxFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, fmt.Errorf("update the LVM2 configuration: %w", err)
	}

	conf := string(b)
	now := f(conf)
	before, after = changedLines(strings.Split(conf, "\n"), strings.Split(now, "\n"))
	if now == conf || try {
		return before, after, nil
	}
	if err := durable.WriteFile(path, []byte(now), perm); err != nil {
		return nil, nil, fmt.Errorf("update the LVM2 configuration: %w", err)
	}
	return before, after, nil
}

// changedLines strips the common leading and trailing lines from two texts.
func changedLines(a, b []string) ([]string, []string) {
	for len(a) > 0 && len(b) > 0 && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	for len(a) > 0 && len(b) > 0 && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	return a, b
}
