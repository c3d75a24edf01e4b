package placement

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestChooseAtLeast(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		online, down, given string
		least               int
		size                int64
		want                string
	}{
		{"a b c", "d", "", 2, 1, "[a b c] []"},
		{"a b", "c", "", 2, 1, "[a b] [c]"},
		{"a b", "c d", "", 1, 1, "[a b] [c]"},
		{"a", "b c", "", 1, 1, "[a] [b c]"},
		{"a b d", "c", "c b", 2, 1, "[b a] [c]"},
		{"a", "b c", "", 2, 1, "refused no_nodes"},
		{"a b", "", "", 2, 1, "refused no_nodes"},
		{"a d e", "b c", "b c", 2, 1, "refused no_nodes"},
		{"a b", "c", "", 2, 101, "refused too_large"},
		{"a b", "c", "c c", 2, 1, "usage "},
		{"a b d", "c", "a b c d", 2, 1, "usage "},
		{"a b", "c", "x", 2, 1, "not_found "},
	} {
		var spots []StorageNode
		for _, node := range strings.Fields(c.online) {
			spots = append(spots, StorageNode{Node: node, Online: true, Largest: 100})
		}
		for _, node := range strings.Fields(c.down) {
			spots = append(spots, StorageNode{Node: node})
		}
		now, absent, err := ChooseAtLeast(spots, strings.Fields(c.given), 3, c.least, c.size)
		got := fmt.Sprint(now, absent)
		if err != nil {
			got = fmt.Sprint(api.AsError(err).Code, " ", api.AsError(err).Reason)
		}
		if got != c.want {
			t.Errorf("%+v: got %s (%v)", c, got, err)
		}
	}
}
