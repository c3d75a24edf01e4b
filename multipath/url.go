package multipath

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// ParseURL parses an iscsi:// URL (see initiator.URL) whose host may be a list:
//
//	iscsi://[user[%password]@]host[:port][,host[:port]...]/target-iqn/lun[?option=value&...]
//
// It returns one URL for each host, in order. A number after a comma is the portal group tag of the
// preceding host, as in any portal address.
func ParseURL(s string) ([]*initiator.URL, error) {
	scheme, rest, ok := strings.Cut(s, "://")
	host, path, _ := strings.Cut(rest, "/")
	if !ok || !strings.Contains(host, ",") {
		u, err := initiator.ParseURL(s)
		return []*initiator.URL{u}, err
	}
	user := ""
	if i := strings.LastIndexByte(host, '@'); i >= 0 {
		user, host = host[:i+1], host[i+1:]
	}
	var hosts []string
	for h := range strings.SplitSeq(host, ",") {
		if len(hosts) > 0 && h != "" && strings.Trim(h, "0123456789") == "" {
			hosts[len(hosts)-1] += "," + h
			continue
		}
		hosts = append(hosts, h)
	}
	var us []*initiator.URL
	for _, h := range hosts {
		u, err := initiator.ParseURL(scheme + "://" + user + h + "/" + path)
		if err != nil {
			return nil, err
		}
		us = append(us, u)
	}
	return us, nil
}

// OpenURL opens the logical unit of an iscsi:// URL. If the URL lists several portals, the device
// uses all of them; otherwise OpenURL behaves like initiator.OpenURL. The URL's CHAP and digest
// settings override o.Session. o.Paths is ignored.
func OpenURL(ctx context.Context, s string, o Options) (block.Device, error) {
	us, err := ParseURL(s)
	if err != nil {
		return nil, err
	}
	if len(us) == 1 {
		d, err := initiator.OpenURL(ctx, s, o.Session)
		var sense *scsi.Sense
		if errors.As(err, &sense) && (sense.Code == scsi.ASCStandby || sense.Code == scsi.ASCUnavailable) {
			err = fmt.Errorf("%w: another node serves this LUN; list the addresses of all nodes, "+
				"as in iscsi://HOST1,HOST2/%s/%d", err, us[0].Target, us[0].LUN)
		}
		return d, err
	}
	o.Paths = nil
	seen := map[string]bool{}
	for _, u := range us {
		p := u.Portal.HostPort()
		if seen[p] {
			return nil, fmt.Errorf("iSCSI URL: portal %s is listed twice", p)
		}
		seen[p] = true
		o.Paths = append(o.Paths, Target{Portal: u.Portal.String(), IQN: u.Target, LUN: u.LUN})
	}
	o.Session = us[0].Configure(o.Session)
	return Open(ctx, o)
}
