package resource

import (
	"crypto/rand"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// listener receives the startup notifications of a server (sd_notify(3)). It uses an abstract
// socket, which leaves no file behind and is reachable by a server that has dropped root
// privileges.
type listener struct {
	c   *net.UnixConn
	uid uint32 // the server's user; messages from root are accepted too
}

// notification is one notification from a server.
type notification struct {
	ready  bool
	extend time.Duration // minimum time that the server still needs, from now
	status string
}

func listen(uid uint32) (*listener, error) {
	c, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: "@blockhouse-notify-" + rand.Text(), Net: "unixgram"})
	if err != nil {
		return nil, fmt.Errorf("listen for the server's startup notifications: %w", err)
	}
	l := &listener{c, uid}
	raw, err := c.SyscallConn()
	if err == nil {
		var set error
		err = raw.Control(func(fd uintptr) { set = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PASSCRED, 1) })
		if err == nil {
			err = set
		}
	}
	if err != nil {
		_ = c.Close()
		return nil, fmt.Errorf("listen for the server's startup notifications: %w", err)
	}
	return l, nil
}

// env returns the environment variable that gives the server the listener's address.
func (l *listener) env() string { return "NOTIFY_SOCKET=" + l.c.LocalAddr().String() }

// next waits for a notification. It returns an error when the listener is closed.
func (l *listener) next() (notification, error) {
	text, who := make([]byte, 4096), make([]byte, unix.CmsgSpace(unix.SizeofUcred))
	for {
		n, in, _, _, err := l.c.ReadMsgUnix(text, who)
		if err != nil {
			return notification{}, err
		}
		if l.trusts(who[:in]) {
			return parseNotification(string(text[:n])), nil
		}
	}
}

func (l *listener) trusts(control []byte) bool {
	ms, err := unix.ParseSocketControlMessage(control)
	if err != nil || len(ms) != 1 {
		return false
	}
	c, err := unix.ParseUnixCredentials(&ms[0])
	return err == nil && (c.Uid == 0 || c.Uid == l.uid)
}

func parseNotification(text string) (w notification) {
	for l := range strings.Lines(text) {
		k, v, _ := strings.Cut(strings.TrimSpace(l), "=")
		switch k {
		case "READY":
			w.ready = v == "1"
		case "STATUS":
			w.status = v
		case "EXTEND_TIMEOUT_USEC":
			if n, err := strconv.ParseInt(v, 10, 64); err == nil {
				w.extend = time.Duration(n) * time.Microsecond
			}
		}
	}
	return w
}
