// Command recorder stands in for our binaries and for the system's tools in the tests of the
// maintainer scripts. It keeps those packages small. It appends its command line to the file /calls
// of a scratch root.
package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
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
	case strings.HasPrefix(line, "systemctl show --property=RequiredBy "):
		respond("/required-by")
	case strings.HasPrefix(line, "clusterd worker"): // the optional argument is a file to keep open
		_, _ = syscall.Open(os.Args[len(os.Args)-1], syscall.O_RDONLY, 0)
		time.Sleep(time.Hour)
	case strings.HasSuffix(line, " --version"):
		respond("/versions" + os.Args[0])
	case strings.HasPrefix(line, "clusteradm --socket "): // SOCKET -o json COMMAND...
		respond(os.Args[2] + "." + os.Args[5])
	case strings.HasPrefix(line, "getent "):
		os.Exit(2)
	}
}

// respond prints a file that the test has written. It fails if there is no such file, and hangs if
// the file contains the word "hang".
func respond(file string) {
	text, err := os.ReadFile(file)
	if err != nil {
		os.Exit(1)
	}
	if string(text) == "hang" {
		time.Sleep(time.Hour)
	}
	_, _ = os.Stdout.Write(text)
}
