import { pageHeader } from "./widgets.js";

export const keys = () => pageHeader({ title: "keys" });
