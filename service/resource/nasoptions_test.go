package resource

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

func TestALaterOptionCannotCancelThoseOfANAS(t *testing.T) {
	for option, valid := range map[string]bool{"noatime": true, "noquota": false, "pqnoenforce": false, "suid": false, "ro": false} {
		s := spec(of("fs", "fs", "directory", "/srv/a", "volume", "a", "options", nasconf.MountOptions+","+option),
			of("nas", "nas", "directory", "/srv/a", "address", "192.0.2.60/24"))
		if err := CheckNew(s); (err == nil) != valid {
			t.Errorf("option %s: got %v", option, err)
		}
	}
}
