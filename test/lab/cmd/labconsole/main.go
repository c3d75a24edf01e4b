// Command labconsole sends a guest's kernel console to a receiver, as clusterd does on a GFS2 host.
//
//	labconsole OWN-ADDRESS RECEIVER:PORT
package main

import (
	"context"
	"fmt"
	"net/netip"
	"os"

	"github.com/blockhouse-san/blockhouse/internal/kernel/netconsole"
)

func main() {
	s := netconsole.Sender{StateFile: "/run/labconsole"}
	err := s.Configure(context.Background(), netip.MustParseAddr(os.Args[1]), []netip.AddrPort{netip.MustParseAddrPort(os.Args[2])})
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
