package resource

import (
	"cmp"
	"errors"
	"net/netip"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// portSetting matches the TCP port in the help text of MariaDB.
var portSetting = regexp.MustCompile(`(?m)^port +(\d+)$`)

// portProblem returns an error if a database could not listen at its service's IPv4 address. help is the server's
// help text, or "" if that would not show all settings.
func (x database) portProblem(r placed, help string) error {
	given := x.given(r)
	first, _, _ := strings.Cut(given["bind-address"], ",")
	if a, _ := netip.ParseAddr(first); !a.Is4() || a.IsUnspecified() || given["networking"] == "0" {
		return nil
	}
	text := given["port"]
	if match := portSetting.FindStringSubmatch(help); match != nil {
		text = match[1]
	}
	if port, err := strconv.Atoi(text); err != nil || !hasWildcardListener(cmp.Or(port, defaultPort)) {
		return nil //nolint:nilerr // the port is unknown
	}
	return errors.New("another program listens on the server's port at all addresses, and would get the clients: " +
		"find it with ss -ltnp, and disable its units, such as mariadb and mariadb.socket")
}

// defaultPort is the port of a server whose setting is 0.
const defaultPort = 3306

// hasWildcardListener reports whether a TCP port is taken on all IPv4 addresses. It binds a loopback address that no
// server uses, and does not listen, so it never conflicts with a server that is starting.
func hasWildcardListener(port int) bool {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(fd) }()
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) == nil &&
		errors.Is(unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 255, 255, 254}, Port: port}), unix.EADDRINUSE)
}

// checkListening reports a server that accepts no TCP connections although its service has an address. The node does
// not override that setting, because it may protect a server whose accounts have no passwords.
func (i *inspection) checkListening() {
	given := i.kind.given(i.placed)
	if _, explicit := given["networking"]; i.enabled("skip-networking") && given["bind-address"] != "" && !explicit {
		i.degrade("no client can connect to %s, because a configuration file of this node sets skip_networking: "+
			"remove that line and restart the service, or give the service that option if it is intended", given["bind-address"])
	}
}
