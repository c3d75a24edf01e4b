package dlmc

import (
	"fmt"
	"net"
	"os"
	"testing"
)

func TestListenerOf(t *testing.T) {
	t.Parallel()
	address := fmt.Sprintf("@blockhouse-test-%d", os.Getpid())
	if name := listenerOf(address); name != "" {
		t.Errorf("without a listener: %q", name)
	}
	ln, err := net.Listen("unix", address)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if name := listenerOf(address); name != "dlmc.test" {
		t.Errorf("with this process as the listener: %q", name)
	}
}
