package verbs

import (
	"net/http"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/printable/printabletest"
)

// Control characters in untrusted names and texts never reach the terminal, in any command, format
// or error.
func TestUntrustedNamesAreEscaped(t *testing.T) {
	t.Parallel()
	answers := sample()
	for line, v := range answers {
		if _, ok := v.(http.HandlerFunc); !ok {
			answers[line] = printabletest.Spoil(t, v, "n3", iqnPath) // commands look these up
		}
	}
	answers["GET /v1/events?follow=0"] = events(false, printabletest.Spoil(t, sampleEvent))
	f := newFake(t, answers)
	for _, r := range reads {
		if r.name == "multipath_conf" { // prints no untrusted names
			continue
		}
		t.Run(r.name, func(t *testing.T) {
			t.Parallel()
			for _, format := range []string{"table", "wide", "json", "yaml", "name"} {
				got := f.run(t, "", append(r.args, "-o", format)...)
				there := printabletest.Check(t, "-o "+format, got.out)
				printabletest.Check(t, "-o "+format+" (errors)", got.err)
				if format == "table" && !there {
					t.Errorf("no foreign text comes out, so that nothing is tested: %+v", got)
				}
			}
		})
	}

	broken := newFake(t, map[string]any{
		"GET /v1/status": api.Errorf(api.CodeRefused, "run"+printabletest.Foreign, "node x"+printabletest.Foreign)})
	for _, format := range []string{"table", "json", "yaml"} {
		got := broken.run(t, "", "status", "-o", format)
		if got.code != 9 || !printabletest.Check(t, "an error in "+format, got.err) {
			t.Errorf("%+v", got)
		}
	}
}
