package lockd

import (
	"os"
	"strconv"
	"strings"
)

// The protocol carries only the command's name. The command line shows what the command is about to
// do.

// arguments returns the command line of the process, or nil if it cannot be read.
func (p process) arguments() []string {
	b, err := os.ReadFile("/proc/" + strconv.Itoa(p.pid) + "/cmdline")
	if err != nil || p.exited() {
		return nil
	}
	return strings.Split(strings.TrimSuffix(string(b), "\x00"), "\x00")
}

// onlyGrows reports whether a command can do nothing but add extents to a volume.
func onlyGrows(command string, args []string) bool {
	if command != "lvresize" {
		return command == "lvextend"
	}
	for i, a := range args {
		for _, option := range []string{"--size", "--extents", "-L", "-l"} {
			value, ok := strings.CutPrefix(a, option)
			if ok && value == "" && i+1 < len(args) {
				value = args[i+1]
			}
			if ok { // lvm2 refuses a second size
				return strings.HasPrefix(strings.TrimPrefix(value, "="), "+")
			}
		}
	}
	return false
}

// hasRefresh reports whether a command line has the option --refresh, which may be abbreviated.
func hasRefresh(args []string) bool {
	for _, a := range args {
		if strings.HasPrefix(a, "--ref") && strings.HasPrefix("--refresh", a) {
			return true
		}
	}
	return false
}
