package lab

import (
	"fmt"
	"os"
	"path/filepath"
)

// writeNetworkFiles writes the guest's configuration of systemd-networkd, which machine.sh installs.
func (g *Guest) writeNetworkFiles() error {
	files := map[string]string{}
	for i, link := range g.cfg.Links {
		device := fmt.Sprint("eth", i)
		if i == 1 {
			// The bridge has the port's MAC address, because link faults select frames by it.
			files["br0.netdev"] = "[NetDev]\nName=br0\nKind=bridge\nMACAddress=" + g.ports[i].MAC + "\n"
			files[device+".network"] = "[Match]\nName=" + device + "\n[Network]\nBridge=br0\n"
			device = "br0"
		}
		// The boot would otherwise wait for IPv6 addresses and routers.
		text := "[Match]\nName=" + device + "\n[Network]\nLinkLocalAddressing=no\nIPv6AcceptRA=no\nAddress=" + link.CIDR + "\n"
		if link.Bridge == g.cfg.Gateway {
			text += "Gateway=" + link.Bridge.IP() + "\n"
		}
		files[device+".network"] = text
	}
	dir := filepath.Join(g.lab.Share, g.cfg.Name+".network")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			return err
		}
	}
	return nil
}
