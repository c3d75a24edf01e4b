package verbs

import (
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestServiceSecretFileIsValidated(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ argument, content, want string }{
		{"db:passwd=", "hush", "the file name is missing"},
		{"db:passwd=file", "***", "is the mask"},
		{"db:passwd=file", "a***", ""},
	} {
		flags := serviceFlags{readSecret: func(string) (string, error) { return tc.content, nil }}
		set := pflag.NewFlagSet("edit", pflag.ContinueOnError)
		flags.register(set)
		if err := set.Parse([]string{"--secret-file", tc.argument}); err != nil {
			t.Fatal(err)
		}
		_, err := flags.edit([]api.ServiceResource{{Type: "ocf:heartbeat:mysql", Name: "db"}})
		if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s with %q: got %v, want %q", tc.argument, tc.content, err, tc.want)
		}
	}
}
