package resource

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// portSetting matches the TCP port in the help text of MariaDB.
var portSetting = regexp.MustCompile(`(?m)^port +([1-9]\d*)$`)

// portProblem returns an error if another program keeps a database from listening at its service's IPv4 address.
// help is the server's help text, or "".
func (x database) portProblem(r placed, help string) error {
	given := x.given(r)
	first, _, _ := strings.Cut(given["bind-address"], ",")
	if a, _ := netip.ParseAddr(first); !a.Is4() || a.IsUnspecified() || given["networking"] == "0" {
		return nil
	}
	text := cmp.Or(given["port"], "3306")
	if match := portSetting.FindStringSubmatch(help); match != nil {
		text = match[1]
	}
	if port, _ := strconv.Atoi(text); !hasWildcardListener(port) {
		return nil
	}
	return fmt.Errorf("another program listens on port %s of all addresses, and would get the clients: "+
		"find it with ss -ltnp, and disable it, as with systemctl disable --now mariadb mariadb.socket", text)
}

// hasWildcardListener reports whether a TCP port is taken on all IPv4 addresses. It binds a loopback address that no
// server uses, and does not listen, so it never conflicts with a server that is starting.
func hasWildcardListener(port int) bool {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) == nil &&
		errors.Is(unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 255, 255, 254}, Port: port}), unix.EADDRINUSE)
}

// checkListening reports a server that accepts no TCP connections although its service has an address. The node does
// not override that setting, because it may protect a server whose accounts have no passwords.
func (i *inspection) checkListening() {
	given := i.kind.given(i.placed)
	if _, explicit := given["networking"]; i.enabled("skip-networking") && given["bind-address"] != "" && !explicit {
		i.degrade("no client can connect to %s, because a configuration file of this node sets skip_networking: "+
			"remove that line, and restart the service", given["bind-address"])
	}
}
