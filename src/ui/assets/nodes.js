import { pageHeader } from "./widgets.js";

export const nodes = () => pageHeader({ title: "nodes" });
