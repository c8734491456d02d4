import { pageHeader } from "./widgets.js";

export const overview = () => pageHeader({ title: "overview" });
