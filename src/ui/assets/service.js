import { pageHeader } from "./widgets.js";

export const service = () => pageHeader({ title: "service" });
