package lvm

import "testing"

func TestEveryOptionHasHelp(t *testing.T) {
	t.Parallel()
	for _, command := range CompatCommands() {
		for _, flag := range command.Flags() {
			if flag.Help == "" {
				t.Errorf("%s --%s has no help text", command.Name, flag.Name)
			}
		}
	}
}
