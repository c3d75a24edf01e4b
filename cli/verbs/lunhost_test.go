package verbs

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestLUNCreateEndsWithTheCommandsOfTheHost(t *testing.T) {
	t.Parallel()
	floating := sampleLUN
	floating.URLs = append([]string{"iscsi://[fd00::50]:3260/" + floating.Target + "/1"}, floating.URLs...)
	var all strings.Builder
	for _, c := range []struct {
		name   string
		lun    api.LUN
		target any
	}{
		{"floating address", floating, api.Target{Addresses: []string{"fd00::50/64"}, ACL: sampleTarget.ACL}},
		{"multipath", sampleLUN, sampleTarget},
		{"CHAP and an empty ACL", floating, api.Target{Addresses: []string{"fd00::50/64"}, Incoming: []string{"a"}}},
		{"unreadable target", sampleLUN, api.Errorf(api.CodeDenied, "", "denied")},
	} {
		f := newFake(t, map[string]any{"POST /v1/luns": c.lun, "GET /v1/targets/disks": c.target})
		got := f.run(t, "", "lun", "create", "v1", "--target", "disks")
		if got.code != 0 || got.err != "" {
			t.Errorf("%s: %+v", c.name, got)
		}
		all.WriteString("# " + c.name + "\n" + got.out)
	}
	golden(t, "lun_create.table", all.String())
}
