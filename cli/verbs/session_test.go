package verbs

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// If many discovery sessions stay open, a note above the list names their main source.
func TestSessionListReportsManyDiscoverySessions(t *testing.T) {
	t.Parallel()
	list := []api.Session{sampleSess}
	for i := range manyDiscoverySessions {
		at := "192.0.2.9"
		if i < 3 {
			at = fmt.Sprintf("192.0.2.%d", 20+i)
		}
		list = append(list, api.Session{Node: "n1", Initiator: "iqn.x", Address: fmt.Sprintf("%s:%d", at, 1000+i),
			TSIH: uint16(i), Discovery: true})
	}
	f := newFake(t, map[string]any{"GET /v1/sessions": listOf(list...)})
	const want = "note: 16 discovery sessions are open, 13 of them from 192.0.2.9\n"
	if got := f.run(t, "", "session", "list"); got.err != want ||
		strings.Count(got.out, "(discovery)") != manyDiscoverySessions {
		t.Errorf("%+v", got)
	}
	f = newFake(t, map[string]any{"GET /v1/sessions": listOf(list[:manyDiscoverySessions]...)})
	if got := f.run(t, "", "session", "list"); got.err != "" {
		t.Errorf("of one less it says %q", got.err)
	}
}
