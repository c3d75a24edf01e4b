// The defaults for new volumes.

import * as act from "../../actions";
import type { Defaults } from "../../api.gen";
import { ActionButton } from "../../components/action";
import { Card, Facts } from "../../components/layout";
import { Loaded } from "../../components/result";
import { useLive } from "../../data/hooks";
import * as apiPath from "../../paths.gen";

const unset = "Not set. The console preselects 2, or 1 with one storage node, and clusteradm volume create uses 1.";

/** VolumeDefaults shows the cluster's default number of replicas. */
export function VolumeDefaults() {
  return (
    <Loaded result={useLive<Defaults>(apiPath.defaults)}>
      {(defaults) => (
        <Card title="New volumes" actions={<ActionButton small action={act.setDefaults(defaults)} />}>
          <Facts items={[["Replicas", defaults.replicas || unset]]} />
        </Card>
      )}
    </Loaded>
  );
}
