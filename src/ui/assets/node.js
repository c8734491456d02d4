import { pageHeader } from "./widgets.js";

export const node = () => pageHeader({ title: "node" });
