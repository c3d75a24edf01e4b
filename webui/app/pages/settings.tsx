// The settings of the user's account and of the cluster.

import type { ComponentType } from "preact";
import { Page } from "../components/layout";
import { Schedules } from "./schedules";
import { Account } from "./settings/account";
import { Cluster, SelfHealingSettings } from "./settings/cluster";
import { Console } from "./settings/console";
import { Credentials } from "./settings/credentials";
import { VolumeDefaults } from "./settings/defaults";
import { Notifications } from "./settings/notifications";
import { Users } from "./settings/users";

const sections: { href: string; label: string; content: ComponentType }[] = [
  { href: "/settings", label: "Your account", content: Account },
  { href: "/settings/users", label: "Users", content: Users },
  { href: "/settings/notifications", label: "Notifications", content: Notifications },
  { href: "/settings/schedules", label: "Schedules", content: Schedules },
  { href: "/settings/defaults", label: "Defaults", content: VolumeDefaults },
  { href: "/settings/self-healing", label: "Self-healing", content: SelfHealingSettings },
  { href: "/settings/credentials", label: "Credentials", content: Credentials },
  { href: "/settings/certificate", label: "Certificate", content: Console },
  { href: "/settings/upgrade", label: "Upgrade", content: Cluster },
];

/** SettingsPage shows one section of the settings. */
export function SettingsPage({ path: [tab] }: { path: string[] }) {
  const { content: Content } = sections.find((section) => section.href === `/settings/${tab}`) ?? sections[0];
  return (
    <Page title="Settings" tabs={sections}>
      <Content />
    </Page>
  );
}
