package sockname

import (
	"encoding/binary"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// These values are described in sock_diag(7) and linux/unix_diag.h.
const (
	diagListening = 1 << 10 // the state TCP_LISTEN
	diagShowName  = 0x01
	diagShowUID   = 0x40
	diagAttrName  = 0
	diagAttrUID   = 7
	diagMsgSize   = 16 // struct unix_diag_msg
)

type diagRequest struct {
	Header            unix.NlMsghdr
	Family, Protocol  uint8
	_                 uint16
	States, Ino, Show uint32
	Cookie            [2]uint32
}

// listenerUID returns the user that owns the stream socket listening on an abstract name, without
// connecting to it. It reports false if there is none, or if the kernel is older than Linux 5.3.
func listenerUID(name string) (uid uint32, ok bool) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return 0, false
	}
	defer func() { _ = unix.Close(fd) }()
	q := diagRequest{Family: unix.AF_UNIX, States: diagListening, Show: diagShowName | diagShowUID}
	q.Header = unix.NlMsghdr{Len: uint32(binary.Size(q)), Type: unix.SOCK_DIAG_BY_FAMILY,
		Flags: unix.NLM_F_REQUEST | unix.NLM_F_DUMP}
	request, err := binary.Append(nil, binary.NativeEndian, q)
	if err != nil || unix.Sendto(fd, request, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}) != nil {
		return 0, false
	}

	want, buf := "\x00"+strings.TrimPrefix(name, "@"), make([]byte, 64<<10)
	for {
		n, err := unix.Read(fd, buf)
		if err != nil {
			return 0, false
		}
		messages, err := syscall.ParseNetlinkMessage(buf[:n])
		if err != nil || len(messages) == 0 {
			return 0, false
		}
		for _, m := range messages {
			if m.Header.Type != unix.SOCK_DIAG_BY_FAMILY || len(m.Data) < diagMsgSize {
				return 0, false // the end of the list, or an error
			}
			attrs := diagAttributes(m.Data[diagMsgSize:])
			if m.Data[1] == unix.SOCK_STREAM && string(attrs[diagAttrName]) == want && len(attrs[diagAttrUID]) == 4 {
				return binary.NativeEndian.Uint32(attrs[diagAttrUID]), true
			}
		}
	}
}

// diagAttributes returns the values of netlink attributes by type.
func diagAttributes(b []byte) map[uint16][]byte {
	attrs := map[uint16][]byte{}
	for len(b) >= unix.SizeofNlAttr {
		size := int(binary.NativeEndian.Uint16(b))
		if size < unix.SizeofNlAttr || size > len(b) {
			break
		}
		attrs[binary.NativeEndian.Uint16(b[2:])] = b[unix.SizeofNlAttr:size]
		b = b[min(len(b), (size+unix.NLA_ALIGNTO-1)&^(unix.NLA_ALIGNTO-1)):]
	}
	return attrs
}
