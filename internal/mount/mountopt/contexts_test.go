package mountopt

import (
	"fmt"
	"strings"
	"testing"
)

func TestCheckContexts(t *testing.T) {
	t.Parallel()
	for list, want := range map[string]string{
		``:                                   "<nil>",
		`context=u:r:t:s0:c1,commit=5`:       "<nil>",
		`ro,context="u:r:t:s0:c1,c2",nodev`:  "<nil>",
		`password=a"b`:                       "<nil>",
		`context=u:r:t:s0:c1,c2`:             "needs double quotes",
		`ro,rootcontext=u:r:t:s0:c1,c4.c7,x`: "needs double quotes",
		`fscontext="u:r:t:s0:c1,c2`:          "closing quotation mark",
	} {
		if err := CheckContexts(list); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", list, err, want)
		}
	}
}
