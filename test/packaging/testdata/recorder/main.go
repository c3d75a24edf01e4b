// Command recorder stands in for our binaries and for the system's tools in the tests of the
// maintainer scripts. It keeps those packages small. It appends its command line to the file /calls
// of a scratch root.
package main

import (
	"os"
	"path/filepath"
	"strings"
	"time"
)

func main() {
	line := strings.Join(append([]string{filepath.Base(os.Args[0])}, os.Args[1:]...), " ")
	if calls, err := os.OpenFile("/calls", os.O_WRONLY|os.O_APPEND, 0); err == nil {
		_, _ = calls.WriteString(line + "\n")
	}
	switch {
	case strings.HasPrefix(line, "clusteradm docs man "):
		_ = os.WriteFile(filepath.Join(os.Args[3], "clusteradm.8"), nil, 0o644)
	case strings.HasPrefix(line, "systemctl show --property=ExecStart "):
		unit, _ := os.ReadFile("/lib/systemd/system/clusterd.service")
		_, _ = os.Stdout.Write(unit)
	case line == "clusterd worker":
		time.Sleep(time.Hour)
	case strings.HasPrefix(line, "getent "):
		os.Exit(2)
	}
}
