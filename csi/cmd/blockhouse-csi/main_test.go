package main

import (
	"strings"
	"testing"
)

func TestMaxVolumesIsDecimal(t *testing.T) {
	c := rootCommand()
	c.SetArgs([]string{"node", "--name", "n1", "--max-volumes=-010", "--state-dir", "relative"})
	if err := c.ExecuteContext(t.Context()); err == nil || !strings.Contains(err.Error(), "--max-volumes -10:") {
		t.Errorf("the error for -010 is %v, and must name -10", err)
	}
}
