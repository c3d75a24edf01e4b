package gfs

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/multipath"
)

// Disk returns the multipath options for the logical unit that the iscsi:// URLs refer to, using
// this host's initiator name. Each URL names one or more portals.
func Disk(urls ...string) (multipath.Options, error) {
	o := multipath.Options{Session: initiator.Config{InitiatorName: initiatorName()}}
	for k, s := range urls {
		s, err := withSecret(s)
		if err != nil {
			return o, err
		}
		us, err := multipath.ParseURL(s)
		if err != nil {
			return o, err
		}
		if k == 0 {
			o.Session = us[0].Configure(o.Session)
		}
		for _, u := range us {
			t := multipath.Target{Portal: u.Portal.HostPort(), IQN: u.Target, LUN: u.LUN}
			if slices.Contains(o.Paths, t) {
				return o, fmt.Errorf("iSCSI URL: portal %s is listed twice", t.Portal)
			}
			o.Paths = append(o.Paths, t)
		}
	}
	return o, nil
}
