package lockd

import (
	"context"
	"fmt"
	"net"
	"strings"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm"
)

// dumpSocket is the socket, in the abstract namespace, on which lvmlockctl waits for the requested
// dump.
const dumpSocket = "@lvmlockd-dump.sock"

// These limits match the buffer sizes of lvmlockctl.
const (
	maxClients  = 100
	maxWord     = 64
	maxDatagram = 64 << 10
	maxInfo     = 1 << 20
)

// info handles "lvmlockctl --info", which shows the locks of this host. List returns the locks of
// all hosts.
func (se *session) info(context.Context, message) response {
	text := se.s.describe()
	return response{more: []field{{"result", 0}, {"dump_len", len(text)}}, then: func() {
		c, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: dumpSocket, Net: "unixgram"})
		for err == nil && text != "" {
			n := min(len(text), maxDatagram)
			_, err = c.Write([]byte(text[:n]))
			text = text[n:]
		}
		if c != nil {
			_ = c.Close()
		}
		if err != nil {
			se.s.o.Log.Warn("cannot send the response to lvmlockctl", zap.Error(err))
		}
	}}
}

// describe formats the clients, followed by the lockspaces with their resources and locks, in
// lvmlockd's format.
func (s *Server) describe() string {
	var clients, spaces strings.Builder
	ids := 0
	for _, g := range s.all() {
		g.mu.Lock()
		ready, held := g.at != nil, map[string][]*heldLock{g.resource(): nil}
		for h := range g.held {
			held[h.lock.Resource()] = append(held[h.lock.Resource()], h)
		}
		volumes := map[string]dlm.Mode{}
		for uuid, l := range g.volumes {
			volumes[uuid] = l.Mode()
		}
		g.mu.Unlock()

		done := 0
		if ready {
			done = 1
		}
		fmt.Fprintf(&spaces, "info=ls ls_name=%s vg_name=%s vg_uuid=%s vg_sysid=. vg_args=%s lm_type=dlm host_id=0 "+
			"create_fail=0 create_done=%d "+
			"thread_work=0 thread_stop=0 thread_done=0 kill_vg=0 drop_vg=0 sanlock_gl_enabled=0\n",
			truncateWord(g.space), truncateWord(g.Name), truncateWord(g.UUID), truncateWord(g.Args), done)
		for resource, all := range held {
			kind, mode := "lv", dlm.None
			switch resource {
			case GlobalLock:
				kind = "gl"
			case GroupLock:
				kind = "vg"
			}
			for _, h := range all {
				mode = max(mode, h.lock.Mode())
			}
			fmt.Fprintf(&spaces, "info=r name=%s type=%s mode=%s sh_count=0 version=0\n", resource, kind, modeName(mode))
			for _, h := range all {
				if ids++; ids <= maxClients {
					fmt.Fprintf(&clients, "info=client pid=%d fd=0 pi=0 id=%d name=%s\n", h.pid, ids, truncateWord(h.name))
				}
				fmt.Fprintf(&spaces, "info=lk mode=%s version=%d flags=0x0 client_id=%d\n",
					modeName(h.lock.Mode()), Version(h.lock), ids)
			}
		}
		for uuid, mode := range volumes {
			fmt.Fprintf(&spaces, "info=r name=%s type=lv mode=%s sh_count=0 version=0\n", truncateWord(uuid), modeName(mode))
			fmt.Fprintf(&spaces, "info=lk mode=%s version=0 flags=0x1 client_id=0\n", modeName(mode))
		}
	}

	text := clients.String() + spaces.String()
	if len(text) > maxInfo {
		text = text[:strings.LastIndexByte(text[:maxInfo], '\n')+1]
	}
	return text
}

// truncateWord truncates s to a word that lvmlockctl accepts. An empty string becomes ".", because
// lvmlockctl cannot parse empty values.
func truncateWord(s string) string {
	if s == "" {
		return "."
	}
	return s[:min(len(s), maxWord)]
}
