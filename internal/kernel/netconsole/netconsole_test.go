package netconsole

import (
	"net/netip"
	"strings"
	"testing"
	"time"
)

const (
	panicked    = "0,9,100,-;Kernel panic - not syncing: GFS2: fsid=demo:my.fs.1: panic requested\n"
	damaged     = "3,5,100,-;gfs2: fsid=demo:my.fs.1: fatal: filesystem consistency error\\x0a  inode = 1 2\n"
	ioError     = "3,6,100,-;gfs2: fsid=demo:my.fs.1: fatal: I/O error\\x0a  block = 7\n"
	journal     = "3,6,100,-;gfs2: fsid=demo:my.fs.1: Error 10 writing to journal, jid=1\n"
	assertion   = "3,7,100,-;gfs2: fsid=demo:my.fs.1: fatal: assertion \"x\" failed\n"
	pathLost    = "3,3,100,-;recoverable transport error, dev sda, sector 8 op 0x1:(WRITE)\n"
	noSpace     = "3,4,100,-;critical space allocation error, dev dm-0, sector 8 op 0x1:(WRITE)\n"
	oldBadBlock = "3,4,100,-;blk_update_request: critical medium error, dev sda, sector 8 op 0x0:(READ)\n"
)

func TestPanicsAreClassified(t *testing.T) {
	host, other := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	for _, c := range []struct {
		before []string
		local  bool
		why    string
	}{
		{nil, false, "panic requested"},
		{[]string{damaged}, false, "consistency error"},
		{[]string{pathLost, damaged}, false, "consistency error"},
		{[]string{assertion}, false, "assertion"},
		{[]string{noSpace, journal}, false, "space allocation"},
		{[]string{oldBadBlock, ioError}, false, "medium error"},
		{[]string{pathLost, ioError}, true, "I/O error"},
		{[]string{journal}, true, "writing to journal"},
		{[]string{pathLost}, true, "transport error"},
		{[]string{pathLost, assertion}, false, "assertion"}, // multipath has hidden the path's error
	} {
		var p Parser
		p.Feed(host, []byte(noSpace), 0) // too old to count
		p.Feed(other, []byte(damaged), time.Hour)
		for _, line := range c.before {
			if _, ok := p.Feed(host, []byte(line), time.Hour); ok {
				t.Errorf("%q counts as a panic", line)
			}
		}
		got, ok := p.Feed(host, []byte(panicked), time.Hour)
		if !ok || got.Table != "demo:my.fs" || got.Local != c.local || !strings.Contains(got.Why, c.why) {
			t.Errorf("after %q: got %+v, %v", c.before, got, ok)
		}
	}
}

func TestFailedAssertionIsNotLocal(t *testing.T) {
	var p Parser
	p.Feed(netip.Addr{}, []byte(pathLost), 0)
	line := strings.Replace(panicked, "panic requested", `warning: assertion "x" failed`, 1)
	if got, ok := p.Feed(netip.Addr{}, []byte(line), 0); !ok || got.Local {
		t.Errorf("got %+v, %v", got, ok)
	}
}

func TestOtherMessagesAreNotPanics(t *testing.T) {
	var p Parser
	for _, line := range []string{
		"", "garbage",
		"8" + panicked[1:], // written to /dev/kmsg
		"0,1,2,-;Kernel panic - not syncing: Fatal exception\n",
		"6,1,2,-;audit: name=Kernel panic - not syncing: GFS2: fsid=demo:a.1: panic requested\n",
	} {
		if got, ok := p.Feed(netip.IPv6Loopback(), []byte(line), 0); ok {
			t.Errorf("%q gives %+v", line, got)
		}
	}
}
