import { pageHeader } from "./widgets.js";

export const upstreams = () => pageHeader({ title: "upstreams" });
